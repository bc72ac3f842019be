//! An admin key in OpenSSH's real agent.

use crate::support::{Background, cluster_of_processes, frequent_checkpoints, until_found};
use std::process::{Command, Stdio};

#[test]
#[ignore = "needs OpenSSH's ssh-agent, ssh-add and ssh-keygen"]
fn administrator_signs_with_a_key_that_only_the_agent_has() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let directory = &cluster.layout.directory;
    let socket = cluster.layout.directory.join("agent");
    let run = |mut command: Command, code| {
        let output = command
            .current_dir(directory)
            .env("SSH_AUTH_SOCK", &socket)
            .output()
            .expect("the binary starts");
        assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", line]);
        run(command, 0)
    };
    let quorate = |code, line: &str| run(processes.command(&Vec::from_iter(line.split(' '))), code);
    let fingerprint = |text: String| {
        text.lines()
            .find_map(|line| line.strip_prefix("Fingerprint: "))
            .expect("a fingerprint")
            .to_owned()
    };

    shell("ssh-keygen -q -N '' -t ed25519 -f token && ssh-keygen -q -N '' -t ecdsa -f other");
    let new = "party new-key admin-0 --ssh-key token.pub";
    assert!(quorate(7, new).contains("cannot talk to the ssh-agent"));
    let mut agent = Command::new("ssh-agent");
    let _agent = Background::spawn(agent.args(["-D", "-a"]).arg(&socket).stdout(Stdio::null()));
    until_found("the agent listens", || std::os::unix::net::UnixStream::connect(&socket).ok());
    assert!(quorate(7, new).contains("does not have the key"));
    assert!(
        quorate(7, "party new-key admin-0 --ssh-key other.pub").contains("must be ssh-ed25519")
    );
    assert!(quorate(7, "party approvals 1 --admin-key token").contains("pass its .pub file"));
    shell("ssh-add -q token && rm token");

    let key = fingerprint(quorate(0, new));
    quorate(
        0,
        &format!("party rotate admin-0.admin --fingerprint {key} --admin-key keys/admin-0.key"),
    );
    assert!(
        quorate(0, "policy set audit/ write-once --admin-key token.pub").contains("was executed")
    );
    let party =
        quorate(0, &format!("party new acme --address host:1 --dir acme --admin-public-key {key}"));
    quorate(
        0,
        &format!(
            "party sign acme.party --admin-key token.pub --fingerprint {}",
            fingerprint(party)
        ),
    );
    let signed = quorate_config::party::PartyFile::load(&directory.join("acme.party"));
    assert!(signed.expect("valid signatures").is_complete());

    shell("ssh-add -q -D");
    assert!(
        quorate(7, "policy lift audit/ --admin-key token.pub").contains("does not have the key")
    );
    assert!(quorate(0, "policy list").contains("write-once"));
}
