//! Builds the files of a release. `tests/external/packages/run.sh` tests them, and
//! docs/contributing/packages.md describes them.

mod binary;
mod debian;
mod dependencies;
mod wheel;

use crate::Result;
use crate::process::{CommandExt, is_installed, scratch_directory, target_directory};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Build the tarballs, container images, Debian package, Helm chart and Python wheel in target/packages
#[derive(Args)]
pub struct Options {
    /// Cargo profile of the binary
    #[arg(long, default_value = "dist")]
    profile: String,
    /// Build only the production binary, and print its SHA-256; needs no packaging tools
    #[arg(long)]
    only_binary: bool,
    /// Fail unless this Git tag names the version
    #[arg(long)]
    tag: Option<String>,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Selects the production build, which has no test tooling.
pub const PRODUCTION: &str = "--package quorate --no-default-features --features gateway,console";

const TOOLS: [&str; 6] = ["dpkg-deb", "gzip", "helm", "maturin", "podman", "tar"];

const UNITS: [&str; 7] = [
    "quorate",
    "quorate-gateway",
    "quorate-gateway@",
    "quorate-gateway-user@",
    "quorate-ledger",
    "quorate-monitor",
    "quorate-snapshots",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Edition {
    Production,
    /// Also has `demo`, `dev` and byzantine replicas.
    Dev,
}

impl Edition {
    fn name(self) -> &'static str {
        match self {
            Edition::Production => "quorate",
            Edition::Dev => "quorate-dev",
        }
    }

    fn features(self) -> &'static str {
        match self {
            Edition::Production => PRODUCTION,
            Edition::Dev => "--package quorate",
        }
    }

    /// The name of the tarball, and of its directory.
    fn tarball(self) -> String {
        format!("{}-{VERSION}-linux-{}", self.name(), std::env::consts::ARCH)
    }
}

/// The files of one edition.
struct Release {
    edition: Edition,
    /// The files to install, as below `/usr` or `/usr/local`.
    tree: PathBuf,
    scratch: PathBuf,
    output: PathBuf,
    /// The time of all files, in seconds since 1970, so that the same input gives the same
    /// packages.
    time: String,
    /// The architecture, as Debian and container images name it.
    architecture: String,
}

pub fn run(options: &Options) -> Result {
    if let Some(tag) = &options.tag
        && *tag != format!("v{VERSION}")
    {
        return Err(
            format!("the tag is {tag}, but Cargo.toml has {VERSION}: tag v{VERSION}").into()
        );
    }
    let time = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(time) => time,
        Err(_) => Command::new("git").words("log -1 --format=%ct").read()?.trim().to_owned(),
    };
    let scratch = scratch_directory("dist")?;
    let build = binary::describe_build(&options.profile)?;
    if options.only_binary {
        let binary = binary::build(Edition::Production, &options.profile, &scratch)?;
        println!("{build}bin/quorate: {}", sha256(&binary)?);
        return Ok(());
    }
    if let Some(tool) = TOOLS.iter().find(|tool| !is_installed(tool)) {
        let fix = "run `tests/external/packages/run.sh install`, and add target/tools/packaging/bin to PATH";
        return Err(format!("{tool} is missing; {fix}").into());
    }
    let output = target_directory()?.join("packages");
    if output.exists() {
        fs::remove_dir_all(&output)?;
    }
    fs::create_dir(&output)?;
    let architecture = Command::new("dpkg").arg("--print-architecture").read()?;
    for edition in [Edition::Production, Edition::Dev] {
        let binary = binary::build(edition, &options.profile, &scratch)?;
        let tree = scratch.join(edition.tarball());
        let architecture = architecture.trim().into();
        let scratch = scratch.clone();
        let output = output.clone();
        let time = time.clone();
        let release = Release { edition, tree, scratch, output, time, architecture };
        release.stage(&binary)?;
        release.tarball()?;
        if edition == Edition::Production {
            debian::build(&release)?;
            let info = format!("{build}bin/quorate: {}\n", sha256(&binary)?);
            fs::write(release.output.join("BUILD-INFO"), info)?;
        }
        release.image()?;
    }
    wheel::build(&options.profile, &output)?;
    let mut chart = Command::new("helm");
    chart.words("package config/helm/quorate --version").args([VERSION, "--app-version", VERSION]);
    chart.arg("--destination").arg(&output).read()?;
    let sums = checksums("sha256sum", &output)?;
    fs::write(output.join("SHA256SUMS"), &sums)?;
    print!("{}:\n{sums}", output.display());
    Ok(())
}

impl Release {
    fn stage(&self, built: &Path) -> Result {
        let binary = self.tree.join("bin/quorate");
        fs::create_dir_all(self.tree.join("bin"))?;
        fs::copy(built, &binary)?;

        let manual = self.tree.join("share/man/man1");
        fs::create_dir_all(&manual)?;
        Command::new(&binary).arg("manual").arg(&manual).run()?;
        Command::new("gzip").words("-9 --no-name --recursive").arg(&manual).run()?;
        for (shell, path) in [
            ("bash", "share/bash-completion/completions/quorate"),
            ("fish", "share/fish/vendor_completions.d/quorate.fish"),
            ("zsh", "share/zsh/site-functions/_quorate"),
        ] {
            let script = Command::new(&binary).args(["completions", shell]).read()?;
            write(&self.tree.join(path), script)?;
        }
        let linked = dependencies::list(self.edition.features())?;
        let texts = dependencies::license_texts(dependencies::BINARY_INTRODUCTION, &linked)?;
        write(&self.tree.join("share/doc/quorate/THIRD-PARTY"), texts)?;
        let bill = self.output.join(format!("{}-{VERSION}.cdx.json", self.edition.name()));
        write(&bill, dependencies::bill_of_materials(&linked, &sha256(built)?))?;
        for (from, to) in self.files()? {
            write(&self.tree.join(to), read(&from)?)?;
        }
        normalize_modes(&self.tree)
    }

    /// Files of the repository, and where they are installed. The edition for tests has no units.
    fn files(&self) -> Result<Vec<(String, String)>> {
        let mut files = vec![("LICENSE".into(), "share/doc/quorate/LICENSE".into())];
        // An operator may need any page without a network. Messages name some of them.
        let pages = Command::new("git").words("ls-files docs/*.md docs/*.svg").read()?;
        let installed = |page: &str| page.replacen("docs/", "share/doc/quorate/", 1);
        files.extend(pages.lines().map(|page| (page.to_owned(), installed(page))));
        if self.edition == Edition::Dev {
            return Ok(files);
        }
        files.extend(UNITS.map(|unit| {
            (format!("config/systemd/{unit}.service"), format!("lib/systemd/system/{unit}.service"))
        }));
        let others = [
            ("systemd/sysusers.conf", "lib/sysusers.d/quorate.conf"),
            ("prometheus/alerts.yml", "share/quorate/prometheus/alerts.yml"),
            ("grafana/quorate.json", "share/quorate/grafana/quorate.json"),
            ("container/compose.yaml", "share/quorate/compose.yaml"),
        ];
        files.extend(others.map(|(from, to)| (format!("config/{from}"), to.into())));
        Ok(files)
    }

    fn tarball(&self) -> Result {
        let mut tar = Command::new("tar");
        tar.words("--create --format=gnu --sort=name --owner=0 --group=0 --numeric-owner");
        tar.arg(format!("--mtime=@{}", self.time)).arg("--use-compress-program=gzip --no-name");
        tar.arg("--file").arg(self.output.join(format!("{}.tar.gz", self.edition.tarball())));
        tar.current_dir(&self.scratch).arg(self.edition.tarball()).run()
    }

    fn image(&self) -> Result {
        let name = self.edition.name();
        let image = format!("localhost/{name}:{VERSION}");
        fs::create_dir(self.tree.join("empty"))?;
        Command::new("podman")
            .words("build --quiet --format docker --file config/container/Containerfile")
            .args(["--timestamp", &self.time, "--tag", &image, "--build-arg"])
            .arg(format!("VERSION={VERSION}"))
            .arg(&self.tree)
            .read()?;
        let archive = self.output.join(format!("{name}-{VERSION}-image-{}.tar", self.architecture));
        Command::new("podman").words("save --quiet --output").arg(archive).arg(image).run()
    }
}

fn sha256(file: &Path) -> Result<String> {
    let line = Command::new("sha256sum").arg(file).read()?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

fn read(path: &str) -> Result<String> {
    Ok(fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?)
}

fn write(path: &Path, text: String) -> Result {
    fs::create_dir_all(path.parent().ok_or("a file needs a directory")?)?;
    Ok(fs::write(path, text)?)
}

/// Removes the effect of the umask.
fn normalize_modes(directory: &Path) -> Result {
    Command::new("chmod").words("--recursive u=rwX,go=rX,a-s").arg(directory).run()
}

/// Runs `sha256sum` or `md5sum` on all files below a directory.
fn checksums(program: &str, directory: &Path) -> Result<String> {
    let mut find = Command::new("find");
    let found = find.current_dir(directory).words("-type f -printf %P\\n").read()?;
    let mut files: Vec<_> = found.lines().collect();
    files.sort_unstable();
    Command::new(program).current_dir(directory).args(files).read()
}
