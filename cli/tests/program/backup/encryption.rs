//! Encrypted backups. The tests in `tests/deploy` open a chunk with the `age` tool.
#![expect(deprecated, reason = "backups use X25519 keys")]

use super::*;
use age::secrecy::ExposeSecret;
use age::x25519::Identity;

/// Writes a private key to a file, and returns its public key.
fn generate(dev: &Dev, name: &str) -> String {
    let identity = Identity::generate();
    let (public, secret) = (identity.to_public(), identity.to_string());
    let secret = secret.expose_secret();
    dev.place.write(
        name,
        format!("\u{feff}# public key: {public}\r\n\r\n{secret} \r\n"),
    );
    public.to_string()
}

#[test]
fn no_file_shows_a_key_or_a_value_and_only_a_recipient_restores() {
    let (dev, target) = (one_node(), one_node());
    let [first, second, _] = ["first", "second", "wrong"].map(|name| generate(&dev, name));
    let recipients = format!("--recipient {first} --recipient {second}");
    put_all(&dev, "default", 0..20, b"secret-value");
    let expect_sealed = |name| {
        for file in files(&dev.place.path(name)) {
            let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
            let secrets = ["key-", "6b65792d", "secret-value"];
            assert!(!secrets.iter().any(|one| text.contains(one)), "{file:?}");
        }
    };
    // A run without encryption is not resumed, and leaves nothing behind.
    drop(stuck_backup(&dev, "full", "full"));
    assert_eq!(
        backup(&dev, &format!("full {recipients}"))["resumed"],
        false
    );
    drop(stuck_backup(
        &dev,
        "unfinished",
        &format!("unfinished {recipients}"),
    ));
    put_all(&dev, "default", 10..30, b"secret-value-2");
    let saved = backup(&dev, &format!("next --base full {recipients}"));
    assert_eq!(saved["encrypted"], true);
    ["full", "unfinished", "next"]
        .into_iter()
        .for_each(expect_sealed);
    refused(
        run(&dev, "--json backup plain --base full"),
        2,
        "same recipients",
    );

    assert_eq!(backup(&dev, "verify next")["records_verified"], false);
    assert_eq!(
        backup(&dev, "verify next --identity first")["records_verified"],
        true
    );
    let before = policies(&target);
    let identity = |name| format!("--identity {}", dev.place.path(name).display());
    let next = dev.place.path("next");
    refused(restore(&target, &next, ""), 2, "is encrypted");
    refused(
        restore(&target, &next, &identity("wrong")),
        2,
        "no private key",
    );
    assert_eq!(policies(&target), before);
    expect_current(&dev, "next", &identity("second"));

    let chunk = files(&next.join("data")).remove(0);
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[200] ^= 1;
    fs::write(chunk, bytes).unwrap();
    refused(run(&dev, "--json backup verify next"), 3, "checksum");
}

#[test]
fn a_private_key_in_the_wrong_place_is_not_printed() {
    let place = Place::new();
    let post_quantum = age::pq::Identity::generate().to_string();
    let encrypted = fixture().with_file_name("format-2").join("differential");
    let encrypted = encrypted.to_str().unwrap();
    for secret in [Identity::generate().to_string(), post_quantum] {
        let secret = secret.expose_secret();
        for args in [
            &["backup", "saved", "--recipient", secret][..],
            &["restore", encrypted, "--identity", secret],
            &["restore", encrypted, secret],
            &["--json", "backup", "verify", secret],
        ] {
            let stderr = place.run(args).expect(2).stderr;
            assert!(!stderr.contains(&secret[20..40]), "{stderr}");
        }
    }
}

#[test]
fn a_post_quantum_key_works_also_from_a_file_in_utf_16() {
    let dev = one_node();
    let identity = age::pq::Identity::generate();
    let text = format!("\u{feff}{}\r\n", identity.to_string().expose_secret());
    let units = text.encode_utf16().flat_map(u16::to_le_bytes);
    let file = dev.place.write("identity", Vec::from_iter(units));
    let save = format!("--json backup saved --recipient {}", identity.to_public());
    let mixed = format!("{save} --recipient {}", generate(&dev, "other"));
    refused(run(&dev, &mixed), 2, "both post-quantum and X25519");
    put_all(&dev, "default", 0..20, b"v");
    run(&dev, &save).expect(0);
    expect_current(&dev, "saved", &format!("--identity {}", file.display()));

    assert!(run(&dev, "restore saved").expect(2).stderr.len() < 500);
    dev.place.write("sealed", b"age-encryption.org/v1\n\xff");
    let sealed = run(&dev, "--json restore saved --identity sealed");
    refused(sealed, 2, "is itself encrypted");
}
