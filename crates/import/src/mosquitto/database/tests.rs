//! Tests with databases from real brokers, both intact and corrupted.

use proptest::prelude::*;

use super::*;

const FORMAT_6: &[u8] = include_bytes!("../../../../../tests/external/import/databases/mosquitto.db");
const FORMAT_5: &[u8] = include_bytes!("../../../../../tests/external/import/databases/mosquitto-5.db");
/// A database with unfinished exchanges.
const HALVES: &[u8] = include_bytes!("../../../../../tests/external/import/databases/halves.db");
const HEADER: usize = 23;

fn read(file: &[u8]) -> Result<Vec<Record>, DatabaseError> {
    Records::new(Bytes::copy_from_slice(file))?.collect()
}

/// Returns the offset of each record, and of the end.
fn boundaries(file: &[u8]) -> Vec<usize> {
    let mut borders = vec![HEADER];
    while let Some(length) = file.get(borders[borders.len() - 1] + 4..).and_then(|rest| rest.first_chunk()) {
        borders.push(borders[borders.len() - 1] + 8 + u32::from_be_bytes(*length) as usize);
    }
    borders
}

/// Asserts that the offset in an error lies within the file.
fn check(found: &Result<Vec<Record>, DatabaseError>, length: usize) {
    if let Err(
        DatabaseError::Truncated { at }
        | DatabaseError::Corrupt { at, .. }
        | DatabaseError::Properties { at, .. },
    ) = found
    {
        assert!(*at <= length, "{found:?}");
    }
}

#[test]
fn both_formats_decode_to_the_same_records() {
    let records = read(FORMAT_6).unwrap();
    let without_ports = records.iter().cloned().map(|record| match record {
        Record::Session(session) => Record::Session(Session { port: 0, ..session }),
        other => other,
    });
    assert_eq!(without_ports.collect::<Vec<_>>(), read(FORMAT_5).unwrap());
    assert_eq!(records[0], Record::State { shut_down: true });
    let session = Session {
        client: "mon-5".into(),
        expires_s: 1_797_837_973,
        expiry_s: 86_400,
        last_packet_id: 2,
        port: 22_700,
    };
    assert!(records.contains(&Record::Session(session)));
    let subscription = Subscription {
        client: "mon-5".into(),
        filter: "home/+/temp".into(),
        qos: QoS::AtLeastOnce,
        no_local: false,
        retain_as_published: true,
        identifier: 7,
    };
    assert!(records.contains(&Record::Subscription(subscription)));
    let queued = |packet_id, id| {
        let client = "mon-5".into();
        let stage = Stage::Waiting;
        let qos = QoS::AtLeastOnce;
        Record::Queued(Queued { client, id, packet_id, qos, retain: true, stage, identifiers: vec![7] })
    };
    assert!(records.contains(&queued(1, 53)) && records.contains(&queued(2, 54)));
    let retained = records.iter().filter(|record| matches!(record, Record::Retained(53..=56)));
    assert_eq!(retained.count(), 4);
    let message = records.iter().find_map(|record| match record {
        Record::Message(message) if message.id == 54 => Some(message),
        _ => None,
    });
    let message = message.unwrap();
    let properties = message.properties.as_deref().unwrap();
    assert_eq!((&*message.topic, &message.payload[..], message.retain), ("home/hall/temp", &b"19"[..], true));
    assert_eq!(properties.content_type.as_deref(), Some("text/plain"));
    assert_eq!(properties.user, [("unit".into(), "celsius".into())]);
}

#[test]
fn unfinished_exchanges_keep_their_stage() {
    let records = read(HALVES).unwrap();
    let stages = records.iter().filter_map(|record| match record {
        Record::Queued(queued) if queued.stage != Stage::Waiting => {
            Some((&*queued.client, queued.packet_id, queued.stage))
        }
        _ => None,
    });
    let wanted = [
        ("half-in", 7, Stage::Received),
        ("half-out", 6, Stage::Released),
        ("sent-1", 6, Stage::Sent),
        ("sent-2", 6, Stage::Sent),
    ];
    assert!(stages.eq(wanted));
}

#[test]
fn truncation_is_reported_at_any_offset() {
    for file in [FORMAT_6, FORMAT_5, HALVES] {
        let borders = boundaries(file);
        assert_eq!(borders.last(), Some(&file.len()));
        let whole = Bytes::from_static(file);
        for cut in 0..file.len() {
            let mut records = match Records::new(whole.slice(..cut)) {
                Ok(records) => records,
                Err(DatabaseError::NotDatabase) if cut < MAGIC.len() => continue,
                Err(DatabaseError::Truncated { at: 0 }) if cut < HEADER => continue,
                Err(error) => panic!("cut at {cut}: {error}"),
            };
            let last = borders.iter().rfind(|border| **border <= cut).copied();
            let wanted = last.filter(|last| *last < cut).map(|at| DatabaseError::Truncated { at });
            assert_eq!(records.find_map(Result::err), wanted, "cut at {cut}");
        }
    }
}

#[test]
fn other_files_are_rejected() {
    assert_eq!(read(b"").unwrap_err(), DatabaseError::NotDatabase);
    assert_eq!(read(b"SQLite format 3\0 and so on").unwrap_err(), DatabaseError::NotDatabase);
    let mut older = HALVES.to_vec();
    older[HEADER - 1] = 4;
    assert_eq!(read(&older).unwrap_err(), DatabaseError::Format { found: 4 });
    let mut narrow = HALVES.to_vec();
    narrow[HEADER + 8 + 9] = 4;
    assert_eq!(read(&narrow).unwrap_err(), DatabaseError::Ids { found: 4 });
}

#[test]
fn corrupt_length_is_detected_without_allocating() {
    for border in &boundaries(HALVES)[..3] {
        let mut file = HALVES.to_vec();
        file[border + 4..border + 8].fill(0xff);
        assert_eq!(read(&file).unwrap_err(), DatabaseError::Truncated { at: *border });
    }
    // Corrupt the length of the first payload.
    let message = boundaries(HALVES)[1];
    let mut file = HALVES.to_vec();
    file[message + 24..message + 28].fill(0xff);
    let found = allocation_counter::measure(|| {
        let error = Records::new(Bytes::from_static(HALVES)).map(|_| read(&file).unwrap_err());
        assert!(matches!(error, Ok(DatabaseError::Corrupt { at, .. }) if at > message), "{error:?}");
    });
    assert!(found.bytes_max < 4 * HALVES.len() as u64, "{found:?}");
}

proptest! {
    #[test]
    fn corrupted_files_are_decoded_or_rejected(
        changes in prop::collection::vec((HEADER..HALVES.len(), any::<[u8; 4]>(), 1..5_usize), 1..4),
    ) {
        let mut file = HALVES.to_vec();
        for (at, bytes, count) in changes {
            let end = file.len().min(at + count);
            file[at..end].copy_from_slice(&bytes[..end - at]);
        }
        let found = allocation_counter::measure(|| check(&read(&file), file.len()));
        // The measurement includes the decoded records.
        prop_assert!(found.bytes_max < 20 * file.len() as u64, "{found:?}");
    }

    #[test]
    fn arbitrary_bytes_after_a_header_are_decoded_or_rejected(
        kind in 0..8_u32,
        body in prop::collection::vec(any::<u8>(), 0..120),
        format in MIN_FORMAT..=MAX_FORMAT,
    ) {
        let mut file = [MAGIC, &[0; 4], &format.to_be_bytes(), &kind.to_be_bytes()].concat();
        file.extend(u32::try_from(body.len()).unwrap().to_be_bytes());
        file.extend(body);
        check(&read(&file), file.len());
    }
}
