//! Replays the recorded run of each protocol version, and requires the recorded outputs.
//!
//! A run holds its inputs as bytes. So it tests the same thing for ever, whatever becomes of the
//! script and the generators that once made it.
//!
//! | file | contents |
//! | --- | --- |
//! | `mod` | the tests, and the file of a run: a list of steps in the wire encoding, compressed |
//! | `step` | inputs, outputs, and how the former lead to the latter |
//! | `variants` | which operations and refusals a run lacks |
//! | `script/` | records the run of a new version; a replay does not use it |

mod script;
mod step;
mod variants;

use crate::{fixture_path, may_create};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use quorate_core::wire::{self, List};
use quorate_message::version;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::Once;
use step::{Output, Player, Step};

const FILE: &str = "run.gz";

const ADVICE: &str = "This change needs a new protocol version: replicas with and without it would \
    split their cluster. Undo it, or see tests/fixtures/README.md.";

fn record_if_asked() {
    for version in version::SUPPORTED {
        let path = fixture_path(version, FILE);
        if may_create(version, &path) {
            let mut file = GzEncoder::new(Vec::new(), Compression::best());
            file.write_all(&wire::encode(&script::record(version))).expect("it is in memory");
            crate::create(&path, &file.finish().expect("it is in memory"));
        }
    }
}

fn load(version: u16) -> List<Step> {
    static RECORDING: Once = Once::new();
    RECORDING.call_once(record_if_asked);
    let file = File::open(fixture_path(version, FILE)).expect("each version has a recorded run");
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).expect("the recorded run is intact");

    // A run is larger than `wire::decode` allows.
    wire::decode_beginning(&bytes)
        .unwrap_or_else(|error| panic!("cannot decode the recorded run: {error}\n{ADVICE}"))
}

fn list_differences(recorded: &[Output], actual: &[Output]) -> String {
    let show = |output: Option<&Output>| output.map_or("nothing".to_owned(), Output::to_string);
    let mut text = String::new();
    for index in 0..recorded.len().max(actual.len()) {
        if recorded.get(index) != actual.get(index) {
            text += &format!("recorded: {}\n", show(recorded.get(index)));
            text += &format!("now:      {}\n", show(actual.get(index)));
        }
    }
    text
}

#[test]
fn recorded_runs_match_the_fixture() {
    let is_printed = std::env::var_os("QUORATE_PRINT_RUN").is_some();
    for version in version::SUPPORTED {
        let mut player = Player::default();
        for (index, Step { title, input, outputs }) in load(version).iter().enumerate() {
            if is_printed {
                println!("step {index} ({title}): {input}");
                for output in outputs {
                    println!("  -> {output}");
                }
            }
            let actual = player.play(input);
            assert!(
                actual == **outputs,
                "execution differs from the recorded run of protocol version {version}, first at\n\
                 step {index} ({title}): {input}\n\n{}\n{ADVICE}",
                list_differences(outputs, &actual)
            );
        }
    }
}

#[test]
fn fixtures_have_every_operation_and_refusal() {
    let missing = variants::missing_in(&Vec::from_iter(version::SUPPORTED.flat_map(load)));
    assert!(
        missing.is_empty(),
        "the recorded runs lack these variants, counted from 0: {missing:#?}\n\
         A new one needs a new protocol version, and a case in tests/protocol/execution/run/script."
    );
}
