//! Runs the scripts of the table, one after another or side by side.

use super::table::{Build, Overlap, Suite, Table};
use super::{evidence, skips};
use crate::Result;
use crate::process::{CommandExt, without_package_variables};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const FUNCTIONS: &str = ". tests/suites/functions.sh";

/// Runs a script at the lowest priority, and ends all its processes when xtask ends. It gets no
/// session of its own, because Linux shares the cores equally between sessions.
const IN_BACKGROUND: &str = "trap 'trap - TERM; kill 0' TERM
chrt --idle --pid 0 $$ 2>/dev/null || renice -n 19 -p $$ >/dev/null
bash -c \"$1\" suite & wait $!";

pub fn bash(script: &str) -> Command {
    let mut command = without_package_variables("bash");
    command.arg("-c").arg(format!("{FUNCTIONS}\n{script}")).arg("suite");
    command
}

fn bash_in_background(script: &str) -> Command {
    let mut command = without_package_variables("setpriv");
    command.words("--pdeathsig TERM -- bash -c").args([IN_BACKGROUND, "suite"]);
    command.arg(format!("{FUNCTIONS}\n{script}")).process_group(0);
    command
}

/// Scripts that run in the background, one after another. Each result is a name, and whether that
/// script has passed.
type Lane = JoinHandle<io::Result<Vec<(String, bool)>>>;

pub struct Runner<'a> {
    table: &'a Table,
    logs: PathBuf,
    declarations: String,
    began: Instant,
    built: BTreeSet<Build>,
    pub skips: BTreeSet<String>,
}

impl<'a> Runner<'a> {
    /// Each script's output stays in the directory `logs`.
    pub fn new(table: &'a Table, logs: PathBuf) -> Result<Runner<'a>> {
        fs::create_dir_all(&logs)?;
        let declarations = fs::read_to_string(skips::PATH)?;
        let began = Instant::now();
        Ok(Runner { table, logs, declarations, began, built: [].into(), skips: [].into() })
    }

    pub fn announce(&self, step: &str) {
        println!("==== {} s: {step}", self.began.elapsed().as_secs());
    }

    pub fn build(&mut self, build: Build) -> Result {
        if self.built.insert(build) {
            self.follow(&name_of(build), bash(&self.table.builds[&build]))?;
        }
        Ok(())
    }

    pub fn run(&mut self, suite: &Suite, options: &[String]) -> Result {
        suite.build.map_or(Ok(()), |build| self.build(build))?;
        let mut command = bash(&suite.run);
        command.args(options);
        let began = Instant::now();
        let result = self.follow(&suite.name, command);
        if suite.long {
            evidence::keep(&self.logs, suite, options, began.elapsed(), result.is_ok())?;
        }
        result
    }

    /// Runs whatever only computes beside the suites that mostly wait.
    pub fn run_overlapping(&mut self, suites: &[&Suite]) -> Result {
        let of = |overlap, needs_release| {
            let is_meant = move |suite: &&Suite| {
                suite.overlap == overlap && (suite.build == Some(Build::Release)) == needs_release
            };
            suites.iter().copied().filter(is_meant)
        };
        let script = |suite: &Suite| (suite.name.clone(), suite.run.clone());

        // A release build has its own lock of Cargo, so the other suites don't wait for it.
        let needs_release = suites.iter().any(|suite| suite.build == Some(Build::Release));
        let release = (name_of(Build::Release), self.table.builds[&Build::Release].clone());
        let release = self.start(Vec::from_iter(needs_release.then_some(release)));
        let mut lanes = vec![self.start(of(Overlap::Computes, false).map(script).collect())];
        of(Overlap::Waits, false).try_for_each(|suite| self.run(suite, &[]))?;
        self.finish(release)?;
        self.built.insert(Build::Release);

        lanes.extend(of(Overlap::Computes, true).map(|suite| self.start(vec![script(suite)])));
        of(Overlap::Waits, true).try_for_each(|suite| self.run(suite, &[]))?;
        lanes.into_iter().try_for_each(|lane| self.finish(lane))?;

        let mut alone = suites.iter().filter(|suite| suite.overlap == Overlap::Alone);
        alone.try_for_each(|suite| self.run(suite, &[]))
    }

    /// Shows a script's output while it runs. With a pipe instead of a file, any process that the
    /// script leaves behind would keep us waiting.
    fn follow(&mut self, name: &str, mut command: Command) -> Result {
        self.announce(name);
        let path = self.logs.join(name);
        let mut child = logging(&mut command, &path)?.spawn()?;
        let mut log = File::open(path)?;
        loop {
            let status = child.try_wait()?;
            print_rest(&mut log)?;
            match status {
                Some(status) => return self.judge(name, status.success()),
                None => thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    fn start(&self, scripts: Vec<(String, String)>) -> Lane {
        let logs = self.logs.clone();
        let run = move |(name, script): (String, String)| {
            let status = logging(&mut bash_in_background(&script), &logs.join(&name))?.status()?;
            Ok((name, status.success()))
        };
        thread::spawn(|| scripts.into_iter().map(run).collect())
    }

    fn finish(&mut self, lane: Lane) -> Result {
        for (name, has_passed) in lane.join().expect("a lane doesn't panic")? {
            self.announce(&name);
            print_rest(&mut File::open(self.logs.join(&name))?)?;
            self.judge(&name, has_passed)?;
        }
        Ok(())
    }

    fn judge(&mut self, name: &str, has_passed: bool) -> Result {
        if !has_passed {
            let advice =
                self.table.find(name).map(|_| format!("; repeat it with: cargo xtask test {name}"));
            return Err(format!("{name} FAILED{}", advice.unwrap_or_default()).into());
        }
        let output = fs::read(self.logs.join(name))?;
        let declared = skips::declared(&String::from_utf8_lossy(&output), &self.declarations)?;
        self.skips.extend(declared.into_iter().map(str::to_owned));
        Ok(())
    }
}

fn print_rest(log: &mut File) -> Result {
    let mut bytes = Vec::new();
    log.read_to_end(&mut bytes)?;
    print!("{}", String::from_utf8_lossy(&bytes));
    Ok(())
}

fn name_of(build: Build) -> String {
    format!("{build:?}-build").to_lowercase()
}

fn logging<'a>(command: &'a mut Command, path: &Path) -> io::Result<&'a mut Command> {
    let log = File::create(path)?;
    Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
}
