//! Options and output formats shared by the client commands.

use super::duration::span;
use super::{Exit, Failure, binary_name, files};
use clap::{Args, ValueEnum};
use quorate_client::internal::{ClientConfig, await_late_answers, current_epoch, wrong_answers};
use quorate_client::{Client, ClientBuilder, Error, KeyValueClient, ReadMode, Receipted, Written};
use quorate_core::hex::{hex, unhex};
use quorate_core::types::{Span, Timestamp};
use quorate_kv::{Item, KvOperation, KvOutcome};
use quorate_session::Freshness;
use quorate_session::ReadSource;
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::io::{ErrorKind, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Maximum retry interval of a command.
///
/// A command does not know the primary. After this interval its request goes to all replicas.
pub(super) const RETRY: Span = Span::milliseconds(100);

/// Options of every command that contacts the cluster.
#[derive(Args)]
pub struct CommonArgs {
    /// Client configuration file
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: PathBuf,
    /// Timeout, e.g. 500ms or 1m [default: from the configuration file]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table, long_help = OUTPUT_HELP)]
    output: Output,
}

pub const OUTPUT_HELP: &str = "Output format

With json, the command prints one object to standard output. If it fails without a result, the \
object is {\"error\": NAME, \"message\": TEXT}. The error names are stable:

  refused          the cluster refused the operation
  unknown_outcome  the operation may have been executed, or may still be
  not_sent         the operation was not executed and will not be
  no_quorum        too few replicas responded
  not_verified     a proof, receipt or response is invalid
  not_authorised   the cluster does not list this client
  usage            the options are invalid or conflict
  local            the local configuration, keys or files are unusable

Errors in the syntax of the command line are printed as text only.";

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Output {
    /// Text; values are printed as raw bytes
    Table,
    /// One JSON object with stable field names
    Json,
}

impl Output {
    /// Prints a result in this format: its text, which ends with a newline, or its JSON object.
    pub fn print(self, text: &str, json: &Value) -> Result<(), Failure> {
        match self {
            Output::Table => print(text.as_bytes()),
            Output::Json => print_json(json),
        }
    }
}

/// The key argument, as text or in hexadecimal.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct Key {
    /// The key
    key: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    key_hex: Option<Hex>,
}

impl Key {
    pub fn bytes(&self) -> Vec<u8> {
        let Key { key, key_hex } = self;
        let hex = || key_hex.as_ref().map(|hex| hex.0.clone());
        key.as_ref().map(bytes).or_else(hex).expect("clap requires one of the two")
    }
}

/// The key and value arguments of a write.
#[derive(Args)]
pub struct KeyAndValue {
    /// The key; omit it with --key-hex
    #[arg(required_unless_present = "key_hex")]
    key: Option<OsString>,
    /// The new value, or - to read it from standard input
    #[arg(
        required_unless_present = "key_hex",
        conflicts_with = "key_hex",
        allow_hyphen_values = true
    )]
    value: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    key_hex: Option<Hex>,
}

impl KeyAndValue {
    /// The key as bytes, and the value argument. With `--key-hex`, the first argument is the value.
    pub fn parts(&self) -> Result<(Vec<u8>, &OsString), Failure> {
        match (&self.key_hex, &self.key, &self.value) {
            (Some(hex), Some(value), None) => Ok((hex.0.clone(), value)),
            (None, Some(key), Some(value)) => Ok((bytes(key), value)),
            _ => Err(Failure::usage(
                "no value given: add it after the key, or pass - to read it from standard input",
            )),
        }
    }
}

/// Bytes parsed from hexadecimal digits.
#[derive(Clone)]
pub struct Hex(pub Vec<u8>);

/// Parses hexadecimal digits, as printed in JSON output.
pub fn parse_hex(text: &str) -> Result<Hex, String> {
    let bytes = unhex(text).map(Hex);
    bytes.ok_or_else(|| "expected two hexadecimal digits per byte, e.g. 00ff".to_owned())
}

/// Which replicas answer a read, and how fresh the result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReadFrom {
    /// Linearizable: the latest value, confirmed by a quorum of replicas
    Quorum,
    /// Linearizable: the latest value, ordered through consensus like a write
    Ordered,
    /// Possibly stale: the value at the last checkpoint, with a proof from one replica
    Proved,
}

/// The `--max-age` option of proved reads.
#[derive(Args)]
pub struct Age {
    /// Maximum age of a proved value by the local clock, e.g. 30s [default: unlimited]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
}

impl Age {
    /// The client's read mode for these options.
    pub fn how(&self, from: ReadFrom) -> Result<ReadMode, Failure> {
        match (from, self.max_age) {
            (ReadFrom::Proved, age) => Ok(ReadMode::Proved(Freshness {
                time: age
                    .map_or(Timestamp(0), |age| Timestamp(now_us().saturating_sub(micros(age)))),
                ..Freshness::default()
            })),
            (_, Some(_)) => Err(Failure::usage(
                "--max-age applies only to proved reads: add --read proved, or omit --max-age to \
                 read the latest value",
            )),
            (ReadFrom::Quorum, None) => Ok(ReadMode::Quorum),
            (ReadFrom::Ordered, None) => Ok(ReadMode::Ordered),
        }
    }
}

/// Parses a timeout greater than 0.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if time.is_zero() {
        Err("timeout must be greater than 0, e.g. 500ms or 5s".to_owned())
    } else {
        Ok(time)
    }
}

/// Whether a requested receipt or proof was saved.
pub type Saved = Result<(), Failure>;

impl CommonArgs {
    pub fn of(config: &Path) -> CommonArgs {
        CommonArgs { config: config.to_owned(), timeout: None, output: Output::Table }
    }

    /// The same with another timeout and output format.
    pub fn with(self, timeout: Option<Duration>, output: Output) -> CommonArgs {
        CommonArgs { timeout, output, ..self }
    }

    /// Connects to the cluster, calls `work` and closes the connections.
    pub fn with_client<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        CommonArgs::with_client_of(self.client_builder()?, work)
    }

    /// Like [`CommonArgs::with_client`], for a builder that the caller has changed.
    pub fn with_client_of<T>(
        builder: ClientBuilder,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        on_runtime(async {
            let client = builder.connect().await?;
            let result = work(&client).await;
            warn_of_wrong_answers(&client).await;
            client.close().await;
            result
        })
    }

    /// Runs one request of the key-value service.
    pub fn run<T, E: Into<Failure>>(
        &self,
        request: impl AsyncFnOnce(&KeyValueClient) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.with_client(async |client| {
            let client = KeyValueClient::new(client.clone());
            request(&client).await.map_err(E::into)
        })
    }

    /// Executes one operation and saves its receipt to a new file, if one is named.
    ///
    /// The outcome is returned even if the receipt fails: the operation was executed.
    /// A refusal by the service has a receipt, too.
    pub fn execute(
        &self,
        operation: KvOperation,
        receipt_file: Option<&Path>,
    ) -> Result<((Written, KvOutcome), Saved), Failure> {
        let Some(file) = receipt_file else {
            return Ok((self.run(async |client| client.execute(operation).await)?, Ok(())));
        };
        files::require_new(file)?;
        let Receipted { result: answer, receipt } =
            self.run(async |client| client.execute_with_receipt(operation).await)?;
        let saved = match receipt {
            Ok(receipt) => files::write_new(file, &receipt.to_bytes()),
            Err(error) => Err(Failure::no_quorum(error)),
        };
        if let (Err(_), Err(unsaved)) = (&answer, &saved) {
            note!("quorate: no receipt was saved: {}", unsaved.message);
        }
        Ok((answer?, saved.map_err(Failure::beside_answer)))
    }

    pub fn config(&self) -> Result<ClientConfig, Failure> {
        Ok(ClientConfig::load(&self.config)?)
    }

    /// Loads the client's configuration and keys, and applies the options.
    pub fn client_builder(&self) -> Result<ClientBuilder, Failure> {
        let mut config = self.config()?;
        config.settings.retry_interval = config.settings.retry_interval.min(RETRY);
        let timeout = self.timeout.unwrap_or(Duration::from_micros(config.settings.timeout.0));
        let builder = ClientBuilder::from_config(&config)?;
        Ok(builder.timeout(timeout))
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    pub fn output(&self) -> Output {
        self.output
    }
}

async fn warn_of_wrong_answers(client: &Client) {
    await_late_answers(client).await;
    for replica in wrong_answers(client).into_keys() {
        note!(
            "quorate: warning: {} gave a wrong answer and was outvoted: it is faulty; tell its operator",
            current_epoch(client).label(replica)
        );
    }
}

/// Runs a future on a new runtime.
pub(super) fn on_runtime<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = super::runtime(Some(2))?;
    let result = runtime.block_on(work);
    // Abandon tasks that still run.
    runtime.shutdown_background();
    result
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let exit = match &error {
            Error::Service(_) | Error::InvalidRequest(_) => Exit::Refused,
            Error::Unknown { .. }
            | Error::NotSent { .. }
            | Error::NoQuorum { .. }
            | Error::Closed
            | Error::ReadFailure(_) => Exit::NoQuorum,
            Error::NotAuthorised(_) => Exit::NotAuthorised,
            Error::Unreadable => Exit::NotVerified,
        };
        let name = match &error {
            Error::Unknown { .. } | Error::Closed => "unknown_outcome",
            Error::NotSent { .. } => "not_sent",
            _ => exit.name(),
        };
        let advice = match &error {
            Error::Unknown { declined: None, .. }
            | Error::NotSent { .. }
            | Error::NoQuorum { .. } => "; run 'quorate status' to see which replicas are missing",
            _ => "",
        };
        Failure { name, ..Failure::new(exit, format!("{error}{advice}")) }
    }
}

/// The bytes of a command-line argument.
pub fn bytes(argument: &OsString) -> Vec<u8> {
    argument.as_bytes().to_vec()
}

/// The bytes of a value argument; `-` reads standard input.
pub fn read_value(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let limit = quorate_kv::MAX_VALUE_BYTES as u64 + 1;
    let mut value = Vec::new();
    let read = std::io::stdin().take(limit).read_to_end(&mut value);
    read.map_err(|error| Failure::local(format!("cannot read standard input: {error}")))?;
    if value.len() as u64 == limit {
        let message =
            format!("the value on standard input exceeds the limit of {} bytes", limit - 1);
        return Err(Failure::refused(message));
    }
    Ok(value)
}

pub fn print_json(value: &Value) -> Result<(), Failure> {
    print(format!("{}\n", json_in_ascii(value)).as_bytes())
}

/// Serializes a value in printable ASCII. JSON allows raw C1 controls and bidirectional overrides in
/// strings, and a terminal would act on them.
pub(super) fn json_in_ascii(value: &Value) -> String {
    let mut text = String::new();
    for unit in value.to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => text.push(char::from(byte)),
            _ => text += &format!("\\u{unit:04x}"),
        }
    }
    text
}

/// Prints raw bytes; on a terminal, adds a missing newline.
pub fn print_value(value: &[u8]) -> Result<(), Failure> {
    print(value)?;
    if std::io::stdout().is_terminal() && !value.ends_with(b"\n") {
        print(b"\n")?;
    }
    Ok(())
}

/// Writes to standard output. A reader that closed the pipe is not an error.
pub fn print(bytes: &[u8]) -> Result<(), Failure> {
    print_to_reader(bytes).map(|_| ())
}

/// State of the reader of standard output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reader {
    Open,
    Closed,
}

/// Writes to standard output and reports whether the reader closed the pipe.
pub fn print_to_reader(bytes: &[u8]) -> Result<Reader, Failure> {
    print_verbatim(&binary_name::rename(bytes))
}

/// Like [`print_to_reader`], for stored values: they must not change with the name of the binary.
pub fn print_verbatim(bytes: &[u8]) -> Result<Reader, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::Open),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Closed),
        Err(error) => Err(Failure::local(format!("cannot write to standard output: {error}"))),
    }
}

/// Maximum characters of a value in text output.
const MAX_DISPLAYED: usize = 60;

/// Escapes and truncates bytes for one line, so they cannot control the terminal.
pub fn display_bytes(bytes: &[u8]) -> String {
    let (text, mark) = truncate(bytes);
    format!("{text}{mark}")
}

/// Quotes and truncates bytes. The truncation mark is outside the quotes, so no value can fake it.
pub fn quote_truncated(bytes: &[u8]) -> String {
    let (text, mark) = truncate(bytes);
    format!("\"{text}\"{mark}")
}

/// The escaped beginning of a text, and a mark if it was truncated.
fn truncate(bytes: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(bytes);
    let begin = text.chars().take(MAX_DISPLAYED).flat_map(char::escape_debug).collect();
    let is_truncated = text.chars().count() > MAX_DISPLAYED;
    (begin, if is_truncated { format!("… ({} bytes)", bytes.len()) } else { String::new() })
}

/// Bytes for JSON: as text, or null if they are not UTF-8, and in hexadecimal.
pub fn json_bytes(bytes: &[u8]) -> (Value, Value) {
    let text = std::str::from_utf8(bytes).map_or(Value::Null, Value::from);
    (text, Value::from(hex(bytes)))
}

pub fn json_item(item: &Item) -> Value {
    let (key, key_hex) = json_bytes(&item.key);
    let (value, value_hex) = json_bytes(&item.value);
    json!({
        "key": key,
        "key_hex": key_hex,
        "value": value,
        "value_hex": value_hex,
        "modified": item.modified,
        "version": item.version,
        "lease": item.lease,
    })
}

/// The read mode and the age of a result, for JSON.
pub fn json_how(how: &ReadSource) -> Value {
    match how {
        ReadSource::Quorum { changed } => json!({ "read": "quorum", "changed": changed.0 }),
        ReadSource::Ordered { seq } => json!({ "read": "ordered", "seq": seq.0 }),
        ReadSource::Proved(proved) => json!({
            "read": "proved",
            "checkpoint": proved.seq().0,
            "time_us": proved.time.0,
            "age_ms": age_ms(proved.time),
        }),
    }
}

/// Prints the age of a proved result to standard error.
pub fn print_age(how: &ReadSource) {
    if let ReadSource::Proved(proved) = how {
        let age = span(age_ms(proved.time));
        note!("quorate: value proved at checkpoint {}, {age} ago", proved.seq());
    }
}

/// Age of an agreed time by the local clock, in milliseconds.
pub fn age_ms(time: Timestamp) -> u64 {
    now_us().saturating_sub(time.0) / 1_000
}

/// The local time in microseconds since 1970.
pub fn now_us() -> u64 {
    micros(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts may safely repeat a write after `not_sent`, but not after `unknown_outcome`.
    #[test]
    fn write_that_may_have_executed_is_an_unknown_outcome() {
        let errors = [
            Error::Unknown { declined: None, missing: Default::default() },
            Error::Closed,
            Error::NotSent { missing: Default::default() },
        ];
        let names = errors.map(|error| Failure::from(error).name);
        assert_eq!(names, ["unknown_outcome", "unknown_outcome", "not_sent"]);
    }
}
