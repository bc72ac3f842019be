//! Compares the store with its model where operations reach a limit or a quota.

use super::*;
use crate::model::Caller;
use quorate_core::name::Name;
use quorate_state::{ClientRecord, Owner, Right, Rights};

/// Draws a client of one of two parties. All may use all keys, but some count as limited.
fn draw_client(random: &mut Random) -> ClientRecord {
    let right = |read, write| Right { keys: KeyRange::all(), read, write };
    let is_limited = random.in_thousand(600);
    let keys = if is_limited {
        vec![right(true, false), right(false, true)]
    } else {
        vec![right(true, true)]
    };
    let max_bytes = random.in_thousand(400).then(|| draw_bytes(random));
    ClientRecord {
        owner: Owner::Party(Name::numbered("party", random.below(2))),
        rights: Rights { keys: keys.into(), max_bytes, max_rate: None },
        ..ClientRecord::default()
    }
}

/// Draws a limit of about the bytes of a few short keys, so that some sums reach it exactly.
fn draw_bytes(random: &mut Random) -> u64 {
    let keys = random.between(1, 6);
    200 * keys + random.between(keys, 3 * keys)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow without optimization"]
    fn store_matches_model_at_its_limits(seed: u64) {
        let random = &mut Random::new(seed);
        let limits = RequestLimits {
            data_bytes: if random.in_thousand(500) { 2 * draw_bytes(random) } else { 1 << 20 },
            party_percent: if random.in_thousand(500) { 50 } else { 100 },
            leases: random.between(1, 5),
            ..RequestLimits::default()
        };
        let clients: Vec<ClientRecord> = (0..4).map(|_| draw_client(random)).collect();
        let mut state = State::genesis(Arc::new(KeyValue), limits, []);
        for (id, client) in (0..).map(ClientId).zip(&clients) {
            state.set_client(id, client.clone(), Seq(0));
        }
        let mut model = Model::new(limits.history_bytes);
        model.follow(&[], &clients, 0);
        model.room = room_within(&limits);

        let mut seq = 1;
        for number in 1..=60 {
            // Room that one request frees or takes must count for the next one in its batch.
            seq += random.below(2);
            let id = ClientId(random.below(4) as u32);
            let rights = &clients[id.0 as usize].rights;
            let has_all_rights = rights.keys.len() == 1;
            model.caller = Caller { id, has_all_rights, may_write: true, quota: rights.max_bytes };
            let operation = if random.in_thousand(100) {
                operations::draw_at_limit(random)
            } else {
                operations::draw(random, "", model.revision_at(seq))
            };
            // The model has no debts, and an hour repays them.
            let time = Timestamp(Span::seconds(3_600 * number).0);
            let bytes = operation.to_bytes();
            let at = Moment { seq: Seq(seq), time };
            let operations = vec![bytes.clone().into()].into();
            let result = execute_operations(&mut state, id, at, number, &operations).result;
            let expected = model.execute(&bytes, time.0, seq);
            prop_assert_eq!(KvResult::from_bytes(&result), Ok(expected), "{:?}", operation);
        }
    }
}
