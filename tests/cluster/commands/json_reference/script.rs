//! Runs a script in the directory of a new trial cluster.
//!
//! Each paragraph becomes one entry of the page, with the merged shape of all that it printed.
//!
//! | line | meaning |
//! | --- | --- |
//! | `COMMAND [< FILE]` | runs a command, which must succeed |
//! | `exit CODE COMMAND` | requires this exit code instead |
//! | `until POINTER[=JSON],... COMMAND` | repeats it until these fields are not null, or have these values |
//! | `stream COUNT COMMAND` | reads this many objects, and leaves it running |
//! | `setup LINE` | keeps the output off the page |
//! | `use FILE` | sets the configuration of later commands |
//! | `widen FIELD,... JSON...` | adds types that depend on timing, or on a fault that no script arranges |
//! | `opaque FIELD` | omits the fields of this object |
//! | `## TITLE`, `> TEXT`, `// COMMENT` | a heading, a remark on the page, a comment |
//!
//! `$NAME` is the latest printed field of that name. `$address0` and `$port0` are free, up to 5.
//! The file `password` has one line, and `previous` stands for the binary of another release.

use super::shape::Shape;
use crate::support::{Cluster, TEST_TIMEOUT, frequent_checkpoints, quorate, until_found};
use quorate_config::ports;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

#[derive(Default)]
pub struct Section {
    pub text: String,
    /// The commands whose output the text shows.
    pub covered: Vec<String>,
}

pub fn run(script: &str, commands: &[String]) -> Section {
    let mut shell = Shell::new();
    let mut section = Section::default();
    for paragraph in script.split("\n\n") {
        let mut shape = Shape::default();
        let mut names = Vec::new();
        let mut remarks = String::new();
        for line in paragraph.lines() {
            let words = shlex::split(line).unwrap_or_default();
            let words = Vec::from_iter(words.iter().map(String::as_str));
            match line.split_once(' ').unwrap_or_default() {
                ("//", _) => {}
                ("##", _) => section.text += &format!("\n{line}\n"),
                (">", remark) => remarks += &format!("{remark}\n"),
                ("use", config) => shell.config = config.to_owned(),
                ("setup", _) => drop(shell.run(&words[1..])),
                ("opaque", field) => shape.find(field).into_iter().for_each(Shape::hide_fields),
                ("widen", _) => widen(&mut shape, words[1], &words[2..]),
                _ => {
                    let (command, objects) = shell.run(&words);
                    assert!(!objects.is_empty(), "{line}: no output");
                    for object in &objects {
                        shape.add(object);
                    }
                    let words = format!("{command} ");
                    let name = commands.iter().find(|name| words.starts_with(&format!("{name} ")));
                    names.extend(name.filter(|name| !names.contains(*name)).cloned());
                }
            }
        }
        if !names.is_empty() {
            names.sort();
            let title = names.join("`, `");
            section.text += &format!("\n**`{title}`**\n\n```text\n{}\n```\n", shape.render());
        }
        if !remarks.is_empty() {
            section.text += &format!("\n{remarks}");
        }
        section.covered.extend(names);
    }
    section
}

fn widen(shape: &mut Shape, fields: &str, examples: &[&str]) {
    for field in fields.split(',') {
        let shapes = shape.find(field);
        assert!(!shapes.is_empty(), "there is no field {field}");
        for shape in shapes {
            for example in examples {
                shape.add_type(&parse(example));
            }
        }
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{line:?} is not JSON: {error}"))
}

fn parse_lines(output: &[u8]) -> Vec<Value> {
    String::from_utf8_lossy(output).lines().map(parse).collect()
}

fn satisfies(object: &Value, conditions: &str) -> bool {
    conditions.split(',').all(|condition| match condition.split_once('=') {
        Some((pointer, value)) => object.pointer(pointer) == Some(&parse(value)),
        None => object.pointer(condition).is_some_and(|value| !value.is_null()),
    })
}

struct Shell {
    cluster: Cluster,
    config: String,
    variables: BTreeMap<String, String>,
    running: Vec<Child>,
}

impl Shell {
    fn new() -> Shell {
        let mut variables = BTreeMap::new();
        for (index, (first, second)) in ports::free(6).into_iter().enumerate() {
            variables.insert(format!("address{index}"), format!("127.0.0.1:{first}"));
            variables.insert(format!("port{index}"), second.to_string());
        }
        let cluster = Cluster::create_files(frequent_checkpoints());
        let password = cluster.layout.directory.join("password");
        std::fs::write(password, "correct horse\n").expect("a writable disk");
        let previous = cluster.layout.directory.join("previous");
        let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", env!("CARGO_BIN_EXE_quorate"));
        std::fs::write(&previous, script).expect("a writable disk");
        std::fs::set_permissions(previous, PermissionsExt::from_mode(0o755)).expect("our own file");
        Shell { cluster, config: "config/client-0.toml".to_owned(), variables, running: Vec::new() }
    }

    /// Returns the command of a line, and the objects that it printed.
    fn run(&mut self, line: &[&str]) -> (String, Vec<Value>) {
        println!("{}", line.join(" "));
        let (words, objects) = match line {
            ["exit", code, words @ ..] => (words, self.expect(code.parse().expect(code), words)),
            ["until", conditions, words @ ..] => (words, vec![self.until(conditions, words)]),
            ["stream", count, words @ ..] => {
                (words, self.stream(count.parse().expect(count), words))
            }
            words => (words, self.expect(0, words)),
        };
        for object in &objects {
            self.remember("", object);
        }
        (words.join(" "), objects)
    }

    fn remember(&mut self, name: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                fields.iter().for_each(|(name, field)| self.remember(name, field))
            }
            Value::Array(values) => values.iter().for_each(|element| self.remember(name, element)),
            Value::String(text) => drop(self.variables.insert(name.to_owned(), text.clone())),
            other => drop(self.variables.insert(name.to_owned(), other.to_string())),
        }
    }

    fn command(&self, mut words: &[&str]) -> Command {
        let mut command = quorate();
        let directory = &self.cluster.layout.directory;
        if let [rest @ .., "<", file] = words {
            command.stdin(File::open(directory.join(file)).expect(file));
            words = rest;
        }
        command.current_dir(directory).env("QUORATE_CONFIG", &self.config);
        command.args(["-o", "json", "--timeout", &format!("{}s", TEST_TIMEOUT.as_secs())]);
        command.args(words.iter().map(|word| match word.split_once('$') {
            Some((prefix, name)) => format!("{prefix}{}", self.variables.get(name).expect(name)),
            None => word.to_string(),
        }));
        command
    }

    fn expect(&self, code: i32, words: &[&str]) -> Vec<Value> {
        let output = self.command(words).output().expect("the binary starts");
        assert_eq!(output.status.code(), Some(code), "{words:?}: {output:?}");
        parse_lines(&output.stdout)
    }

    fn until(&self, conditions: &str, words: &[&str]) -> Value {
        until_found(&format!("{words:?} prints {conditions}"), || {
            let output = self.command(words).output().expect("the binary starts");
            assert_ne!(output.status.code(), Some(2), "{words:?}: {output:?}");
            parse_lines(&output.stdout).pop().filter(|object| satisfies(object, conditions))
        })
    }

    fn stream(&mut self, count: usize, words: &[&str]) -> Vec<Value> {
        let mut command = self.command(words);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the binary starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        self.running.push(child);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || output.lines().for_each(|line| drop(sender.send(line))));
        let next = |_| match lines.recv_timeout(TEST_TIMEOUT) {
            Ok(Ok(line)) => parse(&line),
            failure => panic!("{words:?}: {failure:?}"),
        };
        (0..count).map(next).collect()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
