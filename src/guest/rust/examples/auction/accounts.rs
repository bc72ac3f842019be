//! The customers' signatures and money.

use crate::records::{load, store};
use quorate_guest::{Refusal, caller, cluster, prefix, verify_ed25519};

/// Keys cost nothing. With one limit for all parties, one of them could use it up.
const MAX_ACCOUNTS_PER_PARTY: u64 = 10_000;

/// Without the cluster and the prefix, a signature would be valid in every copy of this program.
pub fn require_signature(account: &str, command: &str, signature: &str) -> Result<(), Refusal> {
    let place = format!("{} {}", hex::encode(cluster()), hex::encode(prefix()));
    let message = format!("sealed-bid-auction {place} {command}");
    if !verify_ed25519(parse_hex(account)?, message, hex::decode(signature)?) {
        return Err(
            "the signature is not this account's, for this command, prefix and cluster".into()
        );
    }
    Ok(())
}

/// Allows only one spelling, or one key could have many accounts.
pub fn parse_hex(text: &str) -> Result<[u8; 32], Refusal> {
    let mut bytes = [0; 32];
    if hex::decode_to_slice(text, &mut bytes).is_err()
        || text.bytes().any(|digit| digit.is_ascii_uppercase())
    {
        return Err("an account or a seal has 64 hexadecimal digits, in lower case".into());
    }
    Ok(bytes)
}

/// Only an account that was opened can receive anything, so nothing goes to a key that nobody has.
pub fn open(account: &str) -> Result<String, Refusal> {
    if balance(account).is_err() {
        let counter = format!("opened-by/{}", caller());
        let opened: u64 = load(&counter).unwrap_or(0);
        if opened >= MAX_ACCOUNTS_PER_PARTY {
            return Err(
                format!("this party has opened {opened} accounts, which is the limit").into()
            );
        }
        store(&counter, &(opened + 1));
        set_balance(account, 0);
    }
    Ok(format!("{account} is open"))
}

/// All money together fits into one number, so no overflow can block a settlement.
pub fn issue(account: &str, amount: u64) -> Result<String, Refusal> {
    let issued: u64 = load("issued").unwrap_or(0);
    store("issued", &issued.checked_add(amount).ok_or("the total would be too large")?);
    credit(account, amount)?;
    Ok(format!("{account} has received {amount}"))
}

pub fn balance(account: &str) -> Result<u64, Refusal> {
    parse_hex(account)?;
    Ok(load(&format!("balances/{account}")).ok_or("this account was never opened")?)
}

pub fn credit(account: &str, amount: u64) -> Result<(), Refusal> {
    set_balance(account, balance(account)? + amount);
    Ok(())
}

pub fn debit(account: &str, amount: u64) -> Result<(), Refusal> {
    set_balance(account, balance(account)?.checked_sub(amount).ok_or("insufficient funds")?);
    Ok(())
}

fn set_balance(account: &str, amount: u64) {
    store(&format!("balances/{account}"), &amount);
}
