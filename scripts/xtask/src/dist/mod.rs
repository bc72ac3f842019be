//! Builds the files of a release. `tests/external/packages/run.sh` tests them, and docs/install.md describes them.

mod debian;
mod licenses;

use crate::Result;
use crate::process::{CommandExt, cargo, is_installed, scratch_directory, target_directory};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Build the tarball, Debian package, container image and Helm chart in target/packages
#[derive(Args)]
pub struct Options {
    /// Cargo profile of the binary
    #[arg(long, default_value = "dist")]
    profile: String,
    /// Package this statically linked binary instead of building one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Fail unless this Git tag names the version
    #[arg(long)]
    tag: Option<String>,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Selects the production build, which has no test tooling.
pub const PRODUCTION: &str = "--package quorate --no-default-features --features gateway,console";

const TOOLS: [&str; 7] = ["dpkg-deb", "gzip", "helm", "podman", "readelf", "strip", "tar"];

struct Release {
    /// The files to install, as below `/usr` or `/usr/local`.
    tree: PathBuf,
    scratch: PathBuf,
    output: PathBuf,
    /// The time of all files, in seconds since 1970, so that the same input gives the same packages.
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
    if let Some(tool) = TOOLS.iter().find(|tool| !is_installed(tool)) {
        let fix = "run `tests/external/packages/run.sh install`, and add target/tools/packaging/bin to PATH";
        return Err(format!("{tool} is missing; {fix}").into());
    }
    let binary = match options.binary.clone() {
        Some(binary) => binary,
        None => build(&options.profile)?,
    };
    let release = Release::new()?;
    release.stage(&binary)?;
    release.tarball()?;
    debian::build(&release)?;
    release.image()?;
    let mut chart = Command::new("helm");
    chart.words("package config/helm/quorate --version").args([VERSION, "--app-version", VERSION]);
    chart.arg("--destination").arg(&release.output).read()?;
    let sums = checksums("sha256sum", &release.output)?;
    fs::write(release.output.join("SHA256SUMS"), &sums)?;
    print!("{}:\n{sums}", release.output.display());
    Ok(())
}

/// Only the last step links, so the dependencies are shared with other builds of this profile.
fn build(profile: &str) -> Result<PathBuf> {
    let resolver = std::path::absolute("scripts/xtask/src/dist/files_and_dns.c")?;
    cargo("rustc --locked --bin quorate")
        .words(PRODUCTION)
        .args(["--profile", profile, "--", "-Ctarget-feature=+crt-static"])
        .arg(format!("-Clink-arg={}", resolver.display()))
        .run()?;
    let directory = if profile == "dev" { "debug" } else { profile };
    Ok(target_directory()?.join(directory).join("quorate"))
}

impl Release {
    fn new() -> Result<Release> {
        let (scratch, output) = (scratch_directory("dist")?, target_directory()?.join("packages"));
        if output.exists() {
            fs::remove_dir_all(&output)?;
        }
        fs::create_dir(&output)?;
        let time = match std::env::var("SOURCE_DATE_EPOCH") {
            Ok(time) => time,
            Err(_) => Command::new("git").words("log -1 --format=%ct").read()?.trim().to_owned(),
        };
        let architecture = Command::new("dpkg").arg("--print-architecture").read()?.trim().into();
        Ok(Release { tree: scratch.join(name()), scratch, output, time, architecture })
    }

    fn stage(&self, built: &Path) -> Result {
        let headers = Command::new("readelf").arg("--program-headers").arg(built).read()?;
        if headers.contains("INTERP") {
            let built = built.display();
            return Err(format!("{built} is linked dynamically; omit --binary to build one").into());
        }
        let binary = self.tree.join("bin/quorate");
        fs::create_dir_all(self.tree.join("bin"))?;
        Command::new("strip")
            .words("--remove-section=.comment -o")
            .arg(&binary)
            .arg(built)
            .run()?;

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
        write(&self.tree.join("share/doc/quorate/THIRD-PARTY"), licenses::of_dependencies()?)?;
        for (from, to) in [
            ("config/systemd/quorate.service", "lib/systemd/system/quorate.service"),
            (
                "config/systemd/quorate-gateway.service",
                "lib/systemd/system/quorate-gateway.service",
            ),
            ("config/systemd/sysusers.conf", "lib/sysusers.d/quorate.conf"),
            ("config/prometheus/alerts.yml", "share/quorate/prometheus/alerts.yml"),
            ("config/prometheus/prometheus.yml", "share/quorate/prometheus/prometheus.yml"),
            ("config/grafana/quorate.json", "share/quorate/grafana/quorate.json"),
            ("config/container/compose.yaml", "share/quorate/compose.yaml"),
            ("docs/install.md", "share/doc/quorate/install.md"),
            ("docs/operations.md", "share/doc/quorate/operations.md"),
            ("docs/configuration.md", "share/doc/quorate/configuration.md"),
            ("LICENSE", "share/doc/quorate/LICENSE"),
        ] {
            write(&self.tree.join(to), read(from)?)?;
        }
        normalize_modes(&self.tree)
    }

    fn tarball(&self) -> Result {
        let mut tar = Command::new("tar");
        tar.words("--create --format=gnu --sort=name --owner=0 --group=0 --numeric-owner");
        tar.arg(format!("--mtime=@{}", self.time)).arg("--use-compress-program=gzip --no-name");
        tar.arg("--file").arg(self.output.join(format!("{}.tar.gz", name())));
        tar.current_dir(&self.scratch).arg(name()).run()
    }

    fn image(&self) -> Result {
        let image = format!("localhost/quorate:{VERSION}");
        fs::create_dir(self.tree.join("empty"))?;
        Command::new("podman")
            .words("build --quiet --format docker --file config/container/Containerfile")
            .args(["--timestamp", &self.time, "--tag", &image, "--build-arg"])
            .arg(format!("VERSION={VERSION}"))
            .arg(&self.tree)
            .read()?;
        let archive =
            self.output.join(format!("quorate-{VERSION}-image-{}.tar", self.architecture));
        Command::new("podman").words("save --quiet --output").arg(archive).arg(image).run()
    }
}

/// The name of the tarball, and of its directory.
fn name() -> String {
    format!("quorate-{VERSION}-linux-{}", std::env::consts::ARCH)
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
