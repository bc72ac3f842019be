//! The Debian package: the files of the tarball, and those in config/debian.

use super::{Release, VERSION, checksums, normalize_modes, read, write};
use crate::Result;
use crate::process::CommandExt;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

pub fn build(release: &Release) -> Result {
    let root = release.scratch.join("debian");
    let usr = root.join("usr");
    let control = root.join("DEBIAN");
    fs::create_dir(&root)?;
    Command::new("cp").arg("--recursive").arg(&release.tree).arg(&usr).run()?;
    let size = Command::new("du").words("--summarize --apparent-size -k").arg(&usr).read()?;
    let date = Command::new("date").words("-Ru -d").arg(format!("@{}", release.time)).read()?;
    let fill = |name: &str| -> Result<String> {
        Ok(read(&format!("config/debian/{name}"))?
            .replace("@VERSION@", VERSION)
            .replace("@ARCHITECTURE@", &release.architecture)
            .replace("@SIZE@", size.split_whitespace().next().unwrap_or_default())
            .replace("@DATE@", date.trim()))
    };

    let documents = usr.join("share/doc/quorate");
    fs::remove_file(documents.join("LICENSE"))?;
    write(&documents.join("copyright"), fill("copyright")?)?;
    write(&documents.join("changelog"), fill("changelog")?)?;
    Command::new("gzip").words("-9 --no-name").arg(documents.join("changelog")).run()?;
    write(&usr.join("share/lintian/overrides/quorate"), fill("lintian-overrides")?)?;
    fs::rename(usr.join("share/zsh/site-functions"), usr.join("share/zsh/vendor-completions"))?;

    write(&control.join("md5sums"), checksums("md5sum", &root)?)?;
    let needrestart = "etc/needrestart/conf.d/quorate.conf";
    write(&root.join(needrestart), fill("needrestart.conf")?)?;
    write(&control.join("conffiles"), format!("/{needrestart}\n"))?;
    write(&control.join("control"), fill("control")?)?;
    normalize_modes(&root)?;
    for script in ["postinst", "prerm", "postrm"] {
        write(&control.join(script), fill(script)?)?;
        fs::set_permissions(control.join(script), Permissions::from_mode(0o755))?;
    }
    // dpkg-deb keeps times that are before SOURCE_DATE_EPOCH.
    let mut touch = Command::new("find");
    touch
        .arg(&root)
        .words("-exec touch -d")
        .arg(format!("@{}", release.time))
        .words("{} +")
        .run()?;
    let mut package = Command::new("dpkg-deb");
    package.env("SOURCE_DATE_EPOCH", &release.time).words("--root-owner-group -Zgzip -z6 --build");
    package.arg(&root).arg(&release.output).read().map(drop)
}
