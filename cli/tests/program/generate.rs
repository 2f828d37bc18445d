//! `annulet generate`: shell completions and man pages.

use crate::support::Place;
use std::process::Command;

#[test]
fn bash_completes_commands_and_flags() {
    let place = Place::new();
    let script = place.run(&["generate", "completions", "bash"]).expect(0);
    let script = place.write("annulet.bash", script.text());
    let complete = |words: &[&str]| {
        let call = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _annulet annulet "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}""#;
        let mut bash = Command::new("bash");
        bash.args(["-c", call]).arg(&script).args(words);
        String::from_utf8(bash.output().unwrap().stdout).unwrap()
    };
    assert_eq!(complete(&["annulet", "buck"]), "bucket\n");
    assert_eq!(complete(&["annulet", "cluster", "stat"]), "status\n");
    assert_eq!(complete(&["annulet", "put", "--tt"]), "--ttl\n");
}

#[test]
fn other_shells_get_their_own_script_and_an_unknown_shell_is_refused() {
    let place = Place::new();
    for (shell, marker) in [("zsh", "#compdef annulet"), ("fish", "complete -c annulet")] {
        let script = place.run(&["generate", "completions", shell]).expect(0);
        assert!(script.text().contains(marker), "{shell}");
    }
    place.run(&["generate", "completions", "csh"]).expect(2);
}

#[test]
fn every_command_has_a_man_page_with_its_flags() {
    let place = Place::new();
    // The second run replaces the pages of the first.
    for _ in 0..2 {
        place.run(&["generate", "man", "man/man1"]).expect(0);
    }
    let page = |name| std::fs::read_to_string(place.path(&format!("man/man1/{name}.1"))).unwrap();
    assert!(page("annulet").contains("Exit codes"));
    assert!(page("annulet-put").contains(r"\-\-ttl"));
    assert!(page("annulet-cluster-status").contains("annulet cluster status"));
    assert!(!page("annulet-serve").contains(r"exit\-with\-stdin"));
    assert!(!place.path("man/man1/annulet-help.1").exists());
}

#[test]
fn a_directory_that_cannot_be_created_is_named() {
    let place = Place::new();
    place.write("taken", "a file");
    let failed = place.run(&["--json", "generate", "man", "taken"]).expect(3);
    let message = failed.error()["message"].to_string();
    assert!(message.contains("cannot write taken"), "{message}");
}
