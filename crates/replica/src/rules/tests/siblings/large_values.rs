//! Tests of siblings whose values are stored separately.

use super::*;

#[test]
fn large_values_are_stored_separately_and_omitted_from_header_reads() {
    let mut rig = Rig::new();
    let nothing = Siblings::default();
    let long = AssignDot {
        write: value(SIBLINGS, "k", 1, vec![7; 6_000].into()),
        ..assign_dot(1, &nothing)
    };
    rig.assigned(&long);
    rig.assigned(&assign_dot(2, &nothing));
    let record = rig.record();
    assert_eq!(record.value_bytes(), 6_002);
    for read in [
        Read {
            head_only: true,
            ..Read::new(SIBLINGS, "k".into())
        },
        Read {
            value_bytes_max: Some(4_096),
            ..Read::new(SIBLINGS, "k".into())
        },
    ] {
        let Answer::Siblings(found) = rig.answer(EPOCH, &read) else {
            panic!("the record is missing");
        };
        let bare = Siblings::unseal(SIBLINGS, b"k", &found.record).expect("the record is corrupt");
        assert!(found.bare && bare == record.bare());
        assert_eq!(bare.fingerprint(), record.fingerprint());
    }
    rig.assigned(&assign_dot(3, &record.context()));
    assert_eq!(numbers(&rig.record()), [3]);
    let values = rig
        .store
        .read(Family::Values, &[rig.storage_key(SIBLINGS, "k")]);
    assert_eq!(values, [Ok(None)], "the large value was not removed");
}

#[test]
fn a_read_does_not_load_values_that_exceed_its_size_limit() {
    let mut rig = Rig::new();
    let record = rig.assigned(&AssignDot {
        write: value(SIBLINGS, "k", 1, vec![7; 6_000].into()),
        ..assign_dot(1, &Siblings::default())
    });
    // From here on, a read that loads the value finds it missing.
    let gone = Change::Delete(Family::Values, rig.storage_key(SIBLINGS, "k"));
    rig.store.write(vec![gone]).unwrap();
    let read_up_to = |bytes| {
        let read = Read {
            value_bytes_max: Some(bytes),
            ..Read::new(SIBLINGS, "k".into())
        };
        rig.answer(EPOCH, &read)
    };
    let Answer::Siblings(found) = read_up_to(5_999) else {
        panic!("the read loaded the value");
    };
    let bare = Siblings::unseal(SIBLINGS, b"k", &found.record).unwrap();
    assert!(found.bare && bare == record.bare());
    assert_eq!(kind(&read_up_to(6_000)), Some(RefusalKind::Corrupt));
}
