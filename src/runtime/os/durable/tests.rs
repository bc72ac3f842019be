use super::*;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use tempfile::TempDir;

fn free_path() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("file");
    (directory, path)
}

fn list(directory: &TempDir) -> Vec<PathBuf> {
    directory.path().read_dir().expect("a directory").flatten().map(|entry| entry.path()).collect()
}

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it exists").mode() & 0o777
}

fn error_kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn new_file_never_overwrites_even_in_a_race() -> io::Result<()> {
    let (directory, path) = free_path();
    let slower = PartialFile::creating(&path, Access::Private)?;
    create(&path, Access::Private, b"first")?;
    assert_eq!(error_kind(slower.commit()), Some(ErrorKind::AlreadyExists));
    assert_eq!(error_kind(create(&path, Access::Private, b"")), Some(ErrorKind::AlreadyExists));
    assert_eq!(fs::read(&path)?, b"first");
    assert_eq!(list(&directory), [path]);
    Ok(())
}

#[test]
fn failing_writer_changes_nothing() -> io::Result<()> {
    let (directory, path) = free_path();
    let fail = || {
        replace_private(&path, |out| {
            out.write_all(&[1; 1 << 16])?;
            Err(ErrorKind::StorageFull.into())
        })
    };
    assert_eq!(error_kind(fail()), Some(ErrorKind::StorageFull));
    assert!(list(&directory).is_empty());

    replace_private(&path, |out| out.write_all(b"previous"))?;
    assert!(fail().is_err());
    assert_eq!(fs::read(&path)?, b"previous");
    assert_eq!(list(&directory), [path]);
    Ok(())
}

#[test]
fn private_file_is_private_while_it_is_written() -> io::Result<()> {
    let (directory, path) = free_path();
    replace_private(&path, |_| {
        assert_eq!(mode(&list(&directory)[0]), 0o600);
        Ok(())
    })?;
    assert_eq!(mode(&path), 0o600);
    Ok(())
}

#[test]
fn public_file_follows_the_umask_and_then_keeps_its_permissions() -> io::Result<()> {
    let (_directory, path) = free_path();
    let plain = path.with_file_name("plain");
    fs::write(&plain, "")?;
    replace(&path, b"first", OtherOwner::Refused)?;
    assert_eq!(mode(&path), mode(&plain));

    fs::set_permissions(&path, Permissions::from_mode(0o660))?;
    replace(&path, b"second", OtherOwner::Refused)?;
    assert_eq!((mode(&path), fs::read_to_string(&path)?.as_str()), (0o660, "second"));
    Ok(())
}

#[test]
fn nothing_is_written_through_a_link() -> io::Result<()> {
    let (_directory, path) = free_path();
    let target = path.with_file_name("target");
    symlink(&target, &path)?;
    assert_eq!(error_kind(create(&path, Access::Private, b"")), Some(ErrorKind::AlreadyExists));
    replace(&path, b"", OtherOwner::Allowed)?;
    assert!(!target.exists());
    Ok(())
}

#[test]
fn unusable_destination_fails_before_any_write() -> io::Result<()> {
    let (directory, socket) = free_path();
    UnixListener::bind(&socket)?;
    for name in ["file", ".", "missing/", "missing/file", &"long".repeat(64)] {
        let path = directory.path().join(name);
        assert!(PartialFile::replacing(&path, Access::Public).is_err(), "{name}");
    }
    assert_eq!(list(&directory), [socket]);
    Ok(())
}

#[test]
fn only_missing_directories_get_the_permissions() -> io::Result<()> {
    let (directory, path) = free_path();
    fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
    for spelling in ["a/../keys/.", "keys"] {
        create_dir_all(&path.join(spelling), Access::Private)?;
    }
    assert_eq!([directory.path(), &path, &path.join("keys")].map(mode), [0o755, 0o700, 0o700]);
    assert_eq!(error_kind(create_dir(&path, Access::Private)), Some(ErrorKind::AlreadyExists));
    Ok(())
}
