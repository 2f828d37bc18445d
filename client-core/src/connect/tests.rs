use super::sources::{Environment, resolve};
use super::*;
use crate::profile::Profile;
use crate::testing::{IDENTITY, write_profile};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::ffi::OsString;

/// Variables, and whether a search finds a profile.
struct Fake<'a>(&'a [(&'a str, &'a str)], bool);

impl Environment for Fake<'_> {
    fn variable(&self, name: &str) -> Option<OsString> {
        let found = self.0.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| value.into())
    }

    fn search(&self) -> Result<Option<(Profile, PathBuf)>> {
        let text = "seeds=['found:1']\nca='found'\ncert='found'\nkey='found'\nbucket='found'";
        let found = || Ok((Profile::parse(text)?, "found.toml".into()));
        self.1.then(found).transpose()
    }
}

fn with_url(url: &str) -> ConnectOptions {
    ConnectOptions {
        url: Some(url.into()),
        ..Default::default()
    }
}

/// Checks the first seed, the name of the key's file, and the bucket.
#[track_caller]
fn check(options: &ConnectOptions, environment: &Fake<'_>, expected: [&str; 3]) {
    let resolved = resolve(options.clone(), environment).unwrap();
    let Some(Pem::File(key)) = &resolved.key else {
        panic!("{resolved:?}");
    };
    let key = key.file_name().unwrap().to_str().unwrap();
    let bucket = resolved.bucket.as_deref().unwrap_or("");
    assert_eq!(
        [&resolved.seeds.as_ref().unwrap()[0], key, bucket],
        expected
    );
}

#[test]
fn each_setting_comes_from_the_first_source_that_has_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_profile(directory.path(), "named:1");
    let profile = ("ANNULET_PROFILE", path.to_str().unwrap());
    let url = ("ANNULET_URL", "annulet://env:1/env?ca=env&cert=env&key=env");
    let seeds = ("ANNULET_SEEDS", "var:1, env:1");
    let key = ("ANNULET_KEY", "var");
    let none = ConnectOptions::default();
    check(&none, &Fake(&[], true), ["found:1", "found", "found"]);
    check(&none, &Fake(&[url], true), ["env:1", "env", "env"]);
    check(
        &none,
        &Fake(&[url, seeds, key], true),
        ["var:1", "var", "env"],
    );
    check(&none, &Fake(&[seeds], true), ["var:1", "found", "found"]);

    let partial = with_url("annulet://url:1");
    let ca = ("ANNULET_CA", "var");
    let cert = ("ANNULET_CERT", "var");
    check(
        &partial,
        &Fake(&[seeds, ca, cert, key], true),
        ["url:1", "var", ""],
    );
    check(&partial, &Fake(&[profile, key], true), ["url:1", "var", ""]);
    check(
        &with_url("annulet:///b"),
        &Fake(&[url], false),
        ["env:1", "env", "b"],
    );

    let complete = ConnectOptions {
        key: Some("given".into()),
        ..with_url("annulet://url:1/url?ca=url&cert=url&key=url")
    };
    let missing = ("ANNULET_PROFILE", "no-such-file");
    check(
        &complete,
        &Fake(&[missing, url, key], true),
        ["url:1", "given", "url"],
    );
}

#[test]
fn the_bucket_of_the_url_variable_applies_in_every_combination_or_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_profile(directory.path(), "own:1");
    let with_profile = |profile: PathBuf| ConnectOptions {
        profile: Some(profile),
        ..Default::default()
    };
    let complete = "annulet://own:1?ca=a&cert=a&key=a";
    let arguments = [
        ConnectOptions::default(),
        with_url("annulet://own:1"),
        with_url(complete),
        with_profile(complete.into()),
        with_profile(path.clone()),
    ];
    let others = [
        ("ANNULET_PROFILE", path.to_str().unwrap()),
        ("ANNULET_SEEDS", "own:1"),
        ("ANNULET_KEY", "var"),
    ];
    for options in &arguments {
        for (subset, host) in (0..8).flat_map(|n| ["", "b:1,OWN:1", "other:1"].map(|h| (n, h))) {
            let url = format!("annulet://{host}/pages?timeout_ms=7");
            let mut variables = vec![("ANNULET_URL", url.as_str())];
            variables.extend((0..3).filter(|n| subset >> n & 1 == 1).map(|n| others[n]));
            let environment = Fake(&variables, true);
            let resolved = resolve(options.clone(), &environment);
            let case = format!("{options:?} {variables:?}: {resolved:?}");
            let names_cluster = *options != arguments[0] || subset & 3 != 0;
            if host == "other:1" && names_cluster {
                assert!(case.contains("no seed in common"), "{case}");
                continue;
            }
            let mut resolved = resolved.expect(&case);
            assert_eq!(resolved.bucket.as_deref(), Some("pages"), "{case}");
            assert_eq!(resolved.timeout, Some(Duration::from_millis(7)), "{case}");
            resolved.profile = None;
            assert_eq!(resolve(resolved.clone(), &environment), Ok(resolved));
        }
    }
}

#[test]
fn variables_replace_the_settings_of_a_profile_unless_it_is_an_argument() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_profile(directory.path(), "named:1");
    let profile = ("ANNULET_PROFILE", path.to_str().unwrap());
    let key = ("ANNULET_KEY", "var");
    let none = ConnectOptions::default();
    check(&none, &Fake(&[key], true), ["found:1", "var", "found"]);
    check(&none, &Fake(&[profile, key], true), ["named:1", "var", ""]);
    let tunnel = [
        profile,
        ("ANNULET_SEEDS", "tunnel:1"),
        ("ANNULET_ADDRESS_MAP", "named:1=tunnel:1"),
    ];
    check(&none, &Fake(&tunnel, true), ["tunnel:1", "all.pem", ""]);
    let named = ConnectOptions {
        profile: Some(path.clone()),
        ..Default::default()
    };
    let url = ("ANNULET_URL", "annulet://env:1?ca=a&cert=a&key=a");
    let all = [url, key, ("ANNULET_SEEDS", "var:1")];
    check(&named, &Fake(&all, true), ["named:1", "all.pem", ""]);
}

#[test]
fn contradicting_sources_and_a_foreign_url_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("shop.toml");
    let text = "seeds=['a:1']\nca='a'\ncert='a'\nkey='a'\nbucket='users'";
    std::fs::write(&path, text).unwrap();
    let check = |profile: Option<&PathBuf>, variables: &[_], cause: &str| {
        let options = ConnectOptions {
            profile: profile.cloned(),
            ..Default::default()
        };
        let error = resolve(options, &Fake(variables, true)).unwrap_err();
        assert!(error.message().contains(cause), "{error}");
    };
    let pages = ("ANNULET_URL", "annulet:///pages");
    check(Some(&path), &[pages], "remove `bucket`");
    let profile = ("ANNULET_PROFILE", path.to_str().unwrap());
    let seeds = ("ANNULET_SEEDS", "b:1");
    check(None, &[profile, seeds], "ANNULET_SEEDS and ANNULET_PROFILE");
    for url in ["annulet:/pages", "https://gateway"] {
        check(Some(&path), &[("ANNULET_URL", url)], "must start with");
    }
}

#[test]
fn a_url_carries_every_setting() {
    let url = "annulet://a:1,[::1]:2/my%20carts?ca=c+a&cert=c%2Bb&key=k&address_map=a:1=b:2,c:3=d:4\
               &failover=true\
               &lazy=true&connect_timeout_ms=9&zone=z&region=r&view_cache=v&timeout_ms=8\
               &level=r=1,w=3&connections_max=7&idle_after_ms=6000&check_one_in=0";
    let pair = |advertised: &str, dial: &str| (advertised.to_owned(), dial.to_owned());
    let expected = ConnectOptions {
        profile: None,
        url: None,
        seeds: Some(vec!["a:1".into(), "[::1]:2".into()]),
        ca: Some("c a".into()),
        cert: Some("c+b".into()),
        key: Some("k".into()),
        address_map: Some(vec![pair("a:1", "b:2"), pair("c:3", "d:4")]),
        lazy: true,
        connect_timeout: Some(Duration::from_millis(9)),
        bucket: Some("my carts".into()),
        zone: Some("z".into()),
        region: Some("r".into()),
        view_cache: Some("v".into()),
        timeout: Some(Duration::from_millis(8)),
        level: Some(Level::Explicit { read: 1, write: 3 }),
        connections_max: Some(7),
        idle_after: Some(Duration::from_secs(6)),
        check_one_in: Some(0),
        circuit_breaker: false,
        failover: true,
    };
    assert_eq!(resolve(with_url(url), &Fake(&[], false)), Ok(expected));
}

#[test]
fn a_malformed_url_is_refused_with_the_cause() {
    for (url, cause) in [
        ("redis://a:1", "must start with annulet://"),
        ("annulet://a", "invalid seed `a`"),
        ("annulet://a:0", "invalid seed"),
        ("annulet://::1:7400", "in brackets"),
        ("annulet://,", "1 to 16384"),
        ("annulet://user:secret@a:1", "no user name or password"),
        ("annulet://a:1/%ff", "not valid UTF-8"),
        ("annulet://a:1?zone=a#b", "%23"),
        ("annulet://a:1?timeout=5", "`timeout`: it is unknown"),
        ("annulet://a:1?timeout_ms=-5", "not a whole number"),
        ("annulet://a:1?lazy", "`true` or `false`"),
        ("annulet://a:1?zone=a&zone=b", "given twice"),
        ("annulet://a:1?address_map=a:1", "ADVERTISED_HOST:PORT="),
        ("annulet://a:1?address_map=a:1=b:1,a:1=c:1", "`a:1` twice"),
        ("annulet://a:1?ca=a", "set ANNULET_CERT, ANNULET_KEY"),
    ] {
        let error = resolve(with_url(url), &Fake(&[], false)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.message().contains(cause), "{url}: {error}");
    }
}

fn with_key(key: &str) -> ConnectOptions {
    ConnectOptions {
        seeds: Some(vec!["a:1".into()]),
        ca: Some(IDENTITY.into()),
        cert: Some(IDENTITY.into()),
        key: Some(key.into()),
        ..Default::default()
    }
}

#[test]
fn pem_text_is_read_however_its_line_breaks_were_replaced() {
    for line_break in ["\n", "\r\n", "\\n", "\\r\\n", " ", "\n    ", ""] {
        let prepared = with_key(&IDENTITY.replace('\n', line_break)).prepare();
        assert!(prepared.is_ok(), "{line_break:?}: {prepared:?}");
    }
}

#[test]
fn an_encrypted_key_is_named_as_such() {
    let header = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nMC4";
    let older = IDENTITY.replace("KEY-----\nMC4", header);
    for key in [IDENTITY.replace("PRIVATE", "ENCRYPTED PRIVATE"), older] {
        let error = with_key(&key).prepare().unwrap_err();
        assert!(error.message().contains("is encrypted"), "{error}");
    }
}

#[test]
fn no_error_or_debug_output_shows_a_key() {
    let secret = IDENTITY.lines().nth(1).unwrap();
    let encoded = BASE64_STANDARD.encode(IDENTITY);
    let unfinished = format!("-----BEGIN PRIVATE KEY {secret}");
    let mut all = vec![with_key(IDENTITY)];
    for key in [secret, &encoded, &unfinished] {
        all.push(with_key(key));
        for before in ["", "annulet://", "annulet://a:1/", "annulet://a:1?"] {
            all.push(with_url(&format!("{before}{key}")));
        }
        for name in ["ca=a&cert=b&key", "level", "timeout_ms", "address_map"] {
            all.push(with_url(&format!("annulet://a:1?{name}={key}")));
        }
        all.push(ConnectOptions {
            profile: Some(key.into()),
            ..Default::default()
        });
    }
    for options in all {
        let prepared = resolve(options.clone(), &Fake(&[], false)).and_then(|o| o.prepare());
        let shown = format!("{options:?} {prepared:?}");
        // The first 22 characters are the same in every key of this type.
        let is_shown = shown.contains(&secret[26..42]) || shown.contains(&encoded[70..90]);
        assert!(!is_shown, "{shown}");
    }
}
