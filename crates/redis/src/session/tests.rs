use super::*;
use proptest::prelude::*;
use std::sync::{LazyLock, Mutex};

impl Host for Settings {
    fn settings(&self) -> &Settings {
        self
    }

    fn accepts(&self, password: &[u8]) -> bool {
        password == b"secret"
    }

    fn orders_writes(&self, database: u32) -> bool {
        database == 2
    }

    fn status(&self) -> Status {
        Status::default()
    }

    fn scripts(&self) -> Option<MutexGuard<'_, Cache>> {
        static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);
        Some(CACHE.lock().unwrap())
    }
}

struct Tester {
    session: Session<(), ()>,
    settings: Settings,
}

impl Tester {
    fn new(change: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings {
            databases: [0, 2].into(),
            request_bytes_max: 64 << 20,
            ..Settings::default()
        };
        change(&mut settings);
        let session = Session::new(7, &settings);
        Self { session, settings }
    }

    /// Sends inline commands, and returns the jobs that can start.
    fn send(&mut self, commands: &str) -> Vec<Job<()>> {
        self.session.handle_input(commands.as_bytes());
        while self.session.can_admit() {
            self.session.admit(&self.settings).ok();
        }
        std::iter::from_fn(|| self.session.next_job()).collect()
    }

    fn finish(&mut self, job: u64, reply: Reply) {
        self.session.handle_outcome(job, Outcome::Reply(reply, ()));
    }

    /// Takes the output, with `|` for each line break.
    fn receive(&mut self) -> String {
        let mut text = String::new();
        while !self.session.output().is_empty() {
            text += str::from_utf8(self.session.output()).unwrap();
            self.session.handle_sent(self.session.output().len());
        }
        text.replace("\r\n", "|")
    }

    /// Checks the start of the last reply. A job is answered with a description of itself.
    #[track_caller]
    fn check(&mut self, commands: &str, expected: &str) {
        let mut last = String::new();
        for command in commands.split(';') {
            for Job { id, database, work } in self.send(&format!("{command}\n")) {
                match work {
                    Work::Command(_) => self.finish(id, Reply::Integer(database.into())),
                    Work::Watch(key) if key == "down" => self.finish(id, Reply::error("TRYAGAIN")),
                    Work::Watch(_) => self.session.handle_outcome(id, Outcome::Watching(())),
                    Work::Transaction(queued, watch) => {
                        self.finish(id, Reply::error(format!("RAN {} {watch:?}", queued.len())));
                    }
                }
            }
            last = self.receive();
        }
        assert!(last.starts_with(expected), "{commands:.99}: {last}");
    }
}

#[test]
fn nothing_runs_before_authentication() {
    let mut tester = Tester::new(|settings| settings.requires_password = true);
    for command in [
        "GET k", "PING", "INFO", "MULTI", "WATCH k", "HELLO 3", "other",
    ] {
        tester.check(command, "-NOAUTH");
    }
    for command in [
        "AUTH wrong",
        "AUTH ada secret",
        "HELLO 3 AUTH default wrong",
    ] {
        tester.check(command, "-WRONGPASS");
        tester.check("GET k", "-NOAUTH");
    }
    for command in [
        "AUTH secret",
        "auth default secret",
        "HELLO 3 AUTH default secret",
    ] {
        tester.check(&format!("{command};GET k"), ":0");
        tester.check("RESET;GET k", "-NOAUTH");
    }
}

#[test]
fn connection_commands_keep_their_state_until_a_reset() {
    let mut tester = Tester::new(|_| {});
    for (commands, expected) in [
        ("AUTH secret", "-ERR AUTH"),
        ("HELLO 4", "-NOPROTO"),
        ("HELLO 3 SETNAME 'a b';HELLO", "*14|"),
        ("HELLO 3 SETNAME ada", "%7|"),
        ("CLIENT GETNAME", "$3|ada|"),
        ("CLIENT \"x\\r\\n\"", "-ERR unknown subcommand 'x  '"),
        ("SELECT 2;SELECT 1", "-UNSUPPORTED DB index"),
        ("FLUSHDB", "-UNSUPPORTED DB index"),
        ("SELECT 2;GET k", ":2"),
        ("CONFIG GET DATA* d*", "%1|$9|databases|$1|3|"),
        ("MULTI;RESET;GET k", ":0"),
        ("CLIENT GETNAME", "$-1|"),
        ("INFO cluster", "$30|# Cluster|cluster_enabled:0||"),
        (
            "COMMAND INFO lpush GET",
            "*2|$-1|*10|$3|get|:2|*1|+readonly|:1|:1|:1|",
        ),
        ("TIME", "*2|$1|0|$1|0|"),
        ("ECHO", "-ERR wrong number"),
        ("QUIT", "+OK"),
    ] {
        tester.check(commands, expected);
    }
    assert!(tester.send("GET k\n").is_empty() && tester.session.is_finished());
}

#[test]
fn a_transaction_runs_only_if_every_command_and_its_guard_were_accepted() {
    let mut tester = Tester::new(|settings| settings.read_only = true);
    for (commands, expected) in [
        ("MULTI;GET k;PING;MULTI;WATCH k", "-RAN 2 None"),
        ("MULTI;GET k;DISCARD", "-ERR EXEC without"),
        ("MULTI;GET", "-EXECABORT"),
        ("MULTI;LPUSH k v;GET k", "-EXECABORT"),
        ("MULTI;SET k v", "-EXECABORT"),
        ("MULTI;SELECT 2", "-EXECABORT"),
        ("MULTI;SELECT 0;GET k", "-RAN 2 None"),
        ("MULTI;EVAL_RO x 1 k", "-RAN 1 None"),
        ("MULTI;EVAL_RO x 2 a b", "-EXECABORT"),
        ("MULTI;EVAL x 1 k", "-EXECABORT"),
        ("WATCH k k;WATCH k;MULTI;UNWATCH", "-RAN 1 Some"),
        ("WATCH a b;MULTI", "-EXECABORT"),
        ("WATCH a;WATCH b;WATCH a;MULTI", "-EXECABORT"),
        ("WATCH down;MULTI", "-EXECABORT"),
        ("WATCH down;WATCH a;MULTI", "-EXECABORT"),
        ("WATCH a b;UNWATCH;MULTI", "-RAN 0 None"),
    ] {
        tester.check(&format!("{commands};EXEC"), expected);
        assert_eq!(tester.session.held_bytes(), 0);
    }
}

#[test]
fn refusals_are_counted_by_command_and_reason_but_probes_are_not() {
    let mut tester = Tester::new(|_| {});
    for (command, reply, counted) in [
        (
            "LPUSH k v",
            "-UNSUPPORTED unknown command",
            Some(("lpush", Reason::Command)),
        ),
        (
            "JSON.GET k",
            "-UNSUPPORTED unknown command",
            Some(("other", Reason::Command)),
        ),
        (
            "MSETNX a 1 b 2",
            "-UNSUPPORTED",
            Some(("msetnx", Reason::Keys)),
        ),
        ("CLUSTER SLOTS", "-ERR unknown command", None),
        ("CLIENT TRACKING on", "-ERR unknown subcommand", None),
        (
            "SELECT 1",
            "-UNSUPPORTED",
            Some(("select", Reason::Database)),
        ),
    ] {
        tester.check(command, reply);
        let refusal = tester.session.take_counts().refusals.pop();
        assert_eq!(refusal.map(|(name, reason, _)| (name, reason)), counted);
    }
}

#[test]
fn a_pipelined_evalsha_finds_the_script_of_an_eval_that_has_not_started() {
    let mut tester = Tester::new(|_| {});
    let sha = crate::script::sha1_hex(b"pipelined");
    let jobs = tester.send(&format!("GET a\nEVAL pipelined 1 a\nEVALSHA {sha} 1 b\n"));
    assert_eq!(Vec::from_iter(jobs.iter().map(|job| job.id)), [0, 2]);
}

#[test]
fn a_transaction_over_a_limit_is_dropped_at_once() {
    let each = resp::arguments_bytes(&["GET".into(), "k".into()]);
    for (bytes, count) in [(usize::MAX, state::QUEUED_MAX), (10 * each, 10)] {
        let mut tester = Tester::new(|settings| settings.request_bytes_max = bytes);
        let full = format!("MULTI{}", ";GET k".repeat(count));
        tester.check(&format!("{full};EXEC"), &format!("-RAN {count}"));
        tester.check(&format!("{full};GET k"), "-UNSUPPORTED request too large");
        assert_eq!(tester.session.held_bytes(), 0);
        tester.check("EXEC", "-EXECABORT");
    }
}

#[test]
fn a_full_window_and_unread_replies_pause_the_pipeline() {
    let mut tester = Tester::new(|_| {});
    let jobs = tester.send(
        &(0..200)
            .map(|key| format!("GET {key}\n"))
            .collect::<String>(),
    );
    assert_eq!(jobs.len(), window::COMMANDS_MAX);
    tester.finish(0, Reply::bulk(vec![0; OUTPUT_BYTES_MAX]));
    assert!(tester.send("").is_empty());
    tester.receive();
    assert_eq!(tester.send("").len(), 1);
}

#[test]
fn a_reply_uses_the_protocol_of_its_command_and_precedes_a_protocol_error() {
    let mut tester = Tester::new(|_| {});
    tester.send("GET k\nHELLO 3\nGET k\n*x\r\nGET k\n");
    for job in [0, 2] {
        tester.finish(job, Reply::Null);
        tester.send("");
    }
    let output = tester.receive();
    assert!(output.starts_with("$-1|%7|"), "{output}");
    assert!(output.ends_with("|_|-ERR Protocol error: invalid multibulk length|"));
    assert!(tester.session.is_finished());
}

#[test]
fn cancelling_answers_every_command_in_flight() {
    let mut tester = Tester::new(|_| {});
    tester.send("INCR a\nINCR b\nINCR a\n");
    tester.finish(1, Reply::Integer(1));
    tester.session.cancel(&Reply::error("UNKNOWN"));
    assert_eq!(tester.receive(), "-UNKNOWN|:1|-UNKNOWN|");
    assert!(tester.send("").is_empty() && tester.session.is_finished());
}

proptest! {
    #[test]
    fn a_command_starts_exactly_when_no_earlier_one_conflicts(
        commands in prop::collection::vec(("[a-h]{0,3}", any::<bool>()), 1..40),
        choices: [usize; 32],
        serial in prop::bool::weighted(0.1),
        is_ordered: bool,
    ) {
        let mut tester = Tester::new(|settings| settings.serial = serial);
        tester.session.state.database = if is_ordered { 2 } else { 0 };
        for (keys, is_write) in &commands {
            let name = match (keys.is_empty(), is_write) {
                (true, _) => "DBSIZE",
                (false, true) => "DEL",
                (false, false) => "MGET",
            };
            let line = format!("{name}{}\n", keys.replace("", " "));
            tester.session.handle_input(line.as_bytes());
        }
        let conflict = |a: u64, b: u64| {
            let (a, a_writes) = &commands[a as usize];
            let (b, b_writes) = &commands[b as usize];
            let shares_key = a.is_empty() || b.is_empty() || a.contains(|key| b.contains(key));
            serial || shares_key || is_ordered && (*a_writes || *b_writes)
        };
        let mut unfinished: BTreeSet<u64> = (0..commands.len() as u64).collect();
        let replies: String = unfinished.iter().map(|id| format!(":{id}|")).collect();
        let mut running = Vec::new();
        for choice in choices.iter().cycle().take(commands.len()) {
            running.extend(tester.send("").iter().map(|job| job.id));
            for id in &unfinished {
                let must_wait = unfinished.range(..id).any(|earlier| conflict(*earlier, *id));
                prop_assert_eq!(running.contains(id), !must_wait);
            }
            let id = running.swap_remove(choice % running.len());
            unfinished.remove(&id);
            tester.finish(id, Reply::Integer(id as i64));
        }
        prop_assert_eq!(tester.receive(), replies);
        prop_assert_eq!(tester.session.held_bytes(), 0);
    }
}
