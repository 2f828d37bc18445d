//! Scans: a key that a scan omits must have had no value at some time during the scan.
//!
//! In a grouped bucket, most scans are of the group, in either direction and from any key.
//!
//! Some scans run in a session, as in the real client: the entries returned from a page are at
//! least as new as the session's state, and update it. A key that is absent without a version only
//! makes the session ask more replicas later, which is not checked here.

use super::causal::{CheckResult, Shown};
use super::client::Running;
use super::histories::{Asked, OpKind};
use super::levels::Needs;
use super::machine::Machine;
use super::oracle::KeyId;
use super::sessions::{Floor, News};
use super::strong::Ask;
use super::workload::{Action, AppCall};
use super::world::{Event, GROUP_PREFIX, World, key_bytes};
use annulet_coordinator::Error;
use annulet_coordinator::agreement::Agreed;
use annulet_coordinator::client::OpContext;
use annulet_coordinator::read::ReadDone;
use annulet_coordinator::scan::part::Part;
use annulet_coordinator::scan::search::SearchDone;
use annulet_coordinator::scan::{Order, PageLimits, ScanDone, ScanOperation, Scanned, Selection};
use annulet_coordinator::strong::StrongDone;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::hash::{KeyHash, storage_key};
use annulet_protocol::level::Level;
use annulet_protocol::siblings::{PAST_MAX, Siblings};
use annulet_protocol::view::View;
use bytes::Bytes;
use rand::RngExt;
use std::sync::Arc;

/// The page that a scan asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageAsk {
    partition: u32,
    entries: u32,
    order: Order,
    /// In a group, the key after which the page starts.
    start_after: Option<usize>,
}

/// The cursor at the start of a partition.
fn start_cursor(view: &View, partition: u32) -> Bytes {
    let (from, _) = KeyHash::token_range(partition, view.table.partitions);
    match from.0 {
        0 => Bytes::new(),
        first => Bytes::copy_from_slice(&first.to_be_bytes()),
    }
}

fn scan(start: OpContext, page: PageAsk) -> Result<ScanOperation, Error> {
    let limits = PageLimits {
        entries: page.entries,
        bytes: 10_000,
        value_bytes: 5_000,
    };
    if page.order == Order::Ring {
        let after = start_cursor(&start.view, page.partition);
        return ScanOperation::new(start, after, &Selection::default(), limits);
    }
    let selection = Selection {
        prefix: GROUP_PREFIX.into(),
        start_after: page.start_after.map(key_bytes),
        reverse: page.order == Order::Descending,
        resumes: None,
    };
    ScanOperation::new(start, Bytes::new(), &selection, limits)
}

/// The state that a page shows for a key, or `None` if the key needs its own read.
fn state_of<'a>(mut entries: impl Iterator<Item = &'a Scanned>, key: usize) -> Option<&'a Agreed> {
    let name = key_bytes(key);
    let listed = entries.find(|one| one.key == name);
    listed.map_or(Some(&Agreed::Absent), |one| one.state.as_ref())
}

impl World {
    /// A scan of this key's partition. Scanning a partition without keys would test nothing.
    pub(crate) fn draw_scan(&mut self, view: &View, bucket: &Bucket, key: usize) -> Action {
        let hash = view.hash(bucket.number, &key_bytes(key));
        let mut page = PageAsk {
            partition: hash.partition(view.table.partitions),
            entries: self.rng.random_range(1..4),
            order: Order::Ring,
            start_after: None,
        };
        if view.groups(bucket.number).is_some() && self.rng.random_bool(0.75) {
            page.order = [Order::Ascending, Order::Descending][self.rng.random_range(0..2)];
            page.start_after = self.rng.random_bool(0.3).then_some(key);
        }
        Action::Scan(page)
    }

    /// A page, in the client's session if that client scans in sessions. The session may need a
    /// search first.
    pub(crate) fn make_scan(
        &mut self,
        client: usize,
        start: OpContext,
        page: PageAsk,
    ) -> Result<Machine, Error> {
        let scan = scan(start, page)?;
        if !self.uses_session(client) {
            return Ok(Machine::Scan(scan));
        }
        let session = &self.steps.entry(client).or_default().memory;
        match scan.search(session) {
            Some(search) => Ok(Machine::Search(search)),
            None => scan.in_session(session).map(Machine::Scan),
        }
    }

    /// Gives the found keys to the session, and calls the scan again.
    pub(crate) fn search_ends(
        &mut self,
        client: usize,
        op: u64,
        result: Result<SearchDone, Error>,
    ) {
        let found = match result {
            Ok(found) => found,
            Err(error) => return self.scan_ends(client, op, Err(error)),
        };
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        self.coverage.hit("groups", "searched");
        let scanned = self.clients[client].operations[&op].scanned.clone();
        let numbers = scanned.iter().map(|(number, _)| *number).chain([op]);
        numbers.for_each(|number| self.forget_scanned(number));
        let view = self.clients[client].core.view();
        let hasher = view.hasher(app_call.bucket.number);
        let session = &mut self.steps.entry(client).or_default().memory;
        session.handle_search(hasher, found);
        let app_call = Box::new(app_call);
        self.schedule(0, Event::Follow { client, app_call });
    }

    fn uses_session(&self, client: usize) -> bool {
        self.scans_in_session(client) && !self.options.fault.scans_alone()
    }

    /// The effective consistency level. A scan in a session reads at least a quorum.
    pub(crate) fn level_in_session(&self, client: usize, action: &Action, level: Level) -> Level {
        match action {
            Action::Scan(_) if self.uses_session(client) => Level::Quorum,
            _ => level,
        }
    }

    /// The keys that a scan may return, each with a number under which it is checked as a read.
    pub(crate) fn scanned(
        &mut self,
        client: usize,
        bucket: &Bucket,
        page: PageAsk,
    ) -> Vec<(u64, usize)> {
        let view = Arc::clone(self.clients[client].core.view());
        let mut scanned = Vec::new();
        for key in 0..self.scenario.keys {
            let hash = view.hash(bucket.number, &key_bytes(key));
            if page.order != Order::Ring || hash.partition(view.table.partitions) == page.partition
            {
                scanned.push((self.next_number(), key));
            }
        }
        scanned
    }

    /// If this call is a scan, registers a read of each key that it may return.
    pub(crate) fn begin_scanned(
        &mut self,
        client: usize,
        app_call: &AppCall,
        needs: Needs,
    ) -> Vec<(u64, usize)> {
        let Action::Scan(page) = app_call.action else {
            return Vec::new();
        };
        let scanned = self.scanned(client, &app_call.bucket, page);
        for (number, key) in &scanned {
            let key = (app_call.bucket.number, *key);
            match app_call.bucket.mode {
                Mode::Siblings => self.oracle.causal.begin(*number, key, needs),
                Mode::Lww | Mode::Strong => self.oracle.begin(*number, key, needs),
            }
        }
        scanned
    }

    /// Begins a scan of a strong bucket as the real client does.
    pub(crate) fn scan_strong(&mut self, client: usize, app_call: AppCall) {
        let Action::Scan(page) = app_call.action else {
            return;
        };
        let op = self.next_number();
        let now_us = self.now_us;
        self.trace
            .line(now_us, || format!("c{client} op{op} calls {app_call:?}"));
        let now = self.client_now(client);
        let core = &mut self.clients[client].core;
        let started = core.begin_scan(now, &app_call.bucket.name, None, app_call.timeout_ms);
        let made = started.and_then(|start| {
            let name = start.op;
            let deadline_ms = start.deadline_ms;
            let machine = self.make_scan(client, start, page)?;
            Ok((machine, name, deadline_ms))
        });
        let (machine, name, deadline_ms) = match made {
            Ok(made) => made,
            Err(error) => {
                let why = format!("{app_call:?} was refused: {error}");
                return self.oracle.fail("level", why);
            }
        };
        self.coverage.hit("strong call", "scan");
        let scanned = self.scanned(client, &app_call.bucket, page);
        let process = (client as u64) << 32 | u64::from(self.clients[client].life);
        for (number, key) in &scanned {
            let key = (app_call.bucket.number, *key);
            let what = OpKind::Read { stale: false };
            let asked = Asked::new(key, self.expires(key.0), name, what, process, now_us);
            self.histories.begin(*number, asked);
        }
        let deadline_us = self.at_mono(client, deadline_ms);
        let running = Running {
            scanned,
            ..Running::new(machine, app_call, deadline_us)
        };
        self.start(client, op, running);
    }

    pub(crate) fn scan_ends(&mut self, client: usize, op: u64, result: Result<ScanDone, Error>) {
        let Some((_, app_call)) = self.record_end(client, op) else {
            return;
        };
        let scanned = self.clients[client].operations[&op].scanned.clone();
        let done = match result {
            Ok(done) => done,
            Err(error) => {
                self.coverage.hit("outcome", "scan_failed");
                self.record_error(op, &error, app_call.must_succeed);
                let numbers = scanned.iter().map(|(number, _)| *number).chain([op]);
                return numbers.for_each(|number| self.forget_scanned(number));
            }
        };
        self.oracle.counted(op, self.answered(client, op));
        self.forget_scanned(op);
        self.coverage.hit("outcome", "scanned");
        match done.order {
            Order::Ring => {}
            Order::Ascending => self.coverage.hit("groups", "ascending"),
            Order::Descending => self.coverage.hit("groups", "descending"),
        }
        let bucket = app_call.bucket.number;
        let view = Arc::clone(self.clients[client].core.view());
        let mut reached = Vec::new();
        for (number, key) in scanned {
            let bytes = key_bytes(key);
            let at = storage_key(view.hash(bucket, &bytes), bucket, &bytes);
            // After a split, a fully read token range may cover less than was requested.
            let is_after = |cursor: &Bytes| done.order.precedes(cursor, &at);
            let covered = is_after(&done.after) && !done.cursor.as_ref().is_some_and(is_after);
            reached.extend(covered.then_some(key));
            let since = self.lists_epoch(client, (bucket, key));
            self.oracle.used_lists(number, since);
            let name = match state_of(done.entries.iter(), key) {
                _ if !covered => "scan_cut",
                None => "scan_unsettled",
                Some(state) if app_call.bucket.mode == Mode::Lww => {
                    self.scan_shows_record(client, number, state);
                    continue;
                }
                Some(state) if app_call.bucket.mode == Mode::Strong => {
                    self.scan_shows_register(client, number, bucket, state)
                }
                Some(state) => self.scan_shows_siblings(client, number, (bucket, key), state),
            };
            self.coverage.hit("path", name);
            self.forget_scanned(number);
        }
        if self.scans_in_session(client) {
            self.return_entries(client, op, &app_call, done, &reached);
        }
    }

    /// Returns a page's entries for these keys through the client's session.
    fn return_entries(
        &mut self,
        client: usize,
        op: u64,
        app_call: &AppCall,
        done: ScanDone,
        keys: &[usize],
    ) {
        let now = self.client_now(client);
        let heeds = self.uses_session(client);
        let core = &self.clients[client].core;
        let mut part = Part::new(core.view(), done);
        part.apply_time(core.judged_ms(now), false);
        let unread = |one: &&Scanned| one.state.is_none();
        let before = part.iter().filter(unread).count();
        if heeds {
            part.apply_session(&self.steps.entry(client).or_default().memory);
        }
        self.coverage.hit("scan", "in_session");
        if part.iter().filter(unread).count() > before {
            self.coverage.hit("scan", "behind_session");
        }
        for key in keys.iter().copied() {
            let is_listed = part.iter().any(|one| one.key == key_bytes(key));
            match state_of(part.iter(), key) {
                None => self.read_scanned(client, app_call, key),
                Some(state) => self.return_entry(client, op, app_call, key, (state, is_listed)),
            }
        }
        let steps = self.steps.entry(client).or_default();
        while part.pass(Some(&mut steps.memory)).is_some() {}
    }

    /// Checks that a returned entry is at least as new as the session's state.
    fn return_entry(
        &mut self,
        client: usize,
        op: u64,
        app_call: &AppCall,
        key: usize,
        (state, is_listed): (&Agreed, bool),
    ) {
        let id = (app_call.bucket.number, key);
        let hash = self.clients[client]
            .core
            .view()
            .key_id(id.0, &key_bytes(key));
        let floor = self.session_floor(client, id, hash);
        if floor.known.is_some() {
            self.coverage.hit("scan", "known_key");
        }
        let purged = self.oracle.floor(id.0);
        let steps = self.steps.entry(client).or_default();
        let checked = match (state, app_call.bucket.mode) {
            (Agreed::Record(head, _), _) => {
                steps.saw(id, head.version);
                floor.check(op, Some(head.version), purged)
            }
            (Agreed::Register(head, _), _) => {
                steps.saw_register(id, head.version, false);
                floor.check_register(op, head.version, false)
            }
            (Agreed::Absent, Mode::Lww) => floor.check(op, None, purged),
            // Below the feature level of shared reads, replicas do not report the version.
            (Agreed::Absent, Mode::Strong) if is_listed => Ok(()),
            (Agreed::Absent, Mode::Strong) => {
                floor.check_register(op, Ballot::last_of(purged.0), false)
            }
            (Agreed::Siblings { .. }, _) | (Agreed::Absent, Mode::Siblings) => {
                self.return_siblings(client, op, id, floor, state)
            }
        };
        self.check(checked);
    }

    fn return_siblings(
        &mut self,
        client: usize,
        op: u64,
        key: KeyId,
        floor: Floor,
        state: &Agreed,
    ) -> CheckResult {
        let values = self.sibling_values(client, state);
        let shown = self.shown(state, &values);
        let causal = &self.oracle.causal;
        let live = causal.numbers(&shown.all);
        let returned = causal.numbers(shown.live.iter().copied());
        let returned = causal.without_returned(&returned, shown.forgets);
        let is_over = |put| causal.may_be_gone(put, shown.at_ms + shown.margin_ms);
        floor.check_siblings(op, &live, &returned, is_over)?;
        if matches!(state, Agreed::Siblings { .. }) {
            let known = floor.live;
            let steps = self.steps.entry(client).or_default();
            steps.saw_siblings(key, News::Read { known, live });
        }
        Ok(())
    }

    /// Reads separately a key that a scan has found.
    fn read_scanned(&mut self, client: usize, app_call: &AppCall, key: usize) {
        let (level, action) = match app_call.bucket.mode {
            Mode::Lww | Mode::Siblings => (Some(Level::Quorum), Action::Get),
            Mode::Strong => {
                let head_only = false;
                let stale = false;
                (None, Action::Strong(Ask::Read { head_only, stale }))
            }
        };
        let app_call = AppCall {
            key,
            level,
            action,
            ..app_call.clone()
        };
        let app_call = Box::new(app_call);
        self.schedule(0, Event::Follow { client, app_call });
    }

    fn reached_ms(&self, client: usize) -> u64 {
        let now = self.client_now(client);
        self.clients[client].core.clock.reached_ms(now)
    }

    fn scan_shows_record(&mut self, client: usize, number: u64, state: &Agreed) {
        let (head, value) = match state {
            Agreed::Record(head, value) => (Some(*head), value.clone()),
            _ => (None, None),
        };
        let live = state.is_live(self.reached_ms(client));
        let without = value.is_none();
        let read = ReadDone {
            head,
            value: value.filter(|_| live),
            live,
            length: None,
        };
        let at_ms = self.true_ms();
        self.oracle.read(number, &read, without, at_ms);
    }

    fn scan_shows_register(
        &mut self,
        client: usize,
        number: u64,
        bucket: u32,
        state: &Agreed,
    ) -> &'static str {
        let Agreed::Register(head, value) = state else {
            self.histories.is_absent(number, self.now_us);
            return "scan_without_register";
        };
        let live = state.is_live(self.reached_ms(client));
        let done = StrongDone::read(Some(*head), live, value.clone().filter(|_| live));
        let checked = self.histories.read(number, &done, self.read_time(bucket));
        self.check(checked);
        "scan_with_register"
    }

    fn scan_shows_siblings(
        &mut self,
        client: usize,
        number: u64,
        key: KeyId,
        state: &Agreed,
    ) -> &'static str {
        let values = self.sibling_values(client, state);
        let shown = self.shown(state, &values);
        let replicas = self.oracle.replica_count(key);
        let checked = self.oracle.causal.read(number, &shown, replicas);
        self.check(checked);
        if values.is_empty() {
            "scan_without_siblings"
        } else {
            "scan_with_siblings"
        }
    }

    /// The values that a page returns, or would return if it had not left them out.
    fn sibling_values(&self, client: usize, state: &Agreed) -> Vec<Bytes> {
        let Agreed::Siblings { record, is_bare } = state else {
            return Vec::new();
        };
        let now_ms = self.reached_ms(client);
        let live = record.iter().filter(|one| !one.write.is_expired(now_ms));
        if *is_bare {
            live.map(|one| self.oracle.causal.value(&one.write))
                .collect()
        } else {
            live.map(|one| one.write.value.clone()).collect()
        }
    }

    fn shown<'a>(&self, state: &Agreed, values: &'a [Bytes]) -> Shown<'a> {
        let record = match state {
            Agreed::Siblings { record, .. } => record,
            _ => &Siblings::default(),
        };
        let all = record
            .iter()
            .map(|one| self.oracle.causal.value(&one.write));
        Shown {
            all: all.collect(),
            live: values.iter().collect(),
            at_ms: self.true_ms(),
            margin_ms: self.oracle.expiry_margin_ms(),
            forgets: record.past().len() >= PAST_MAX,
        }
    }

    /// Drops a scan's pending read of a key from all oracles.
    fn forget_scanned(&mut self, number: u64) {
        self.oracle.forget(number);
        self.oracle.causal.forget(number);
        self.histories.forget(number);
    }
}
