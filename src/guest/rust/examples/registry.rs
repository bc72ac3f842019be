//! A registry of assets that several organisations share. `docs/start/registry.md` uses it.
//!
//! | input | effect |
//! | --- | --- |
//! | `issue ASSET AMOUNT` | creates a new asset, all of which the caller holds |
//! | `transfer ID ASSET PARTY AMOUNT` | gives some of the caller's holding to another party |

use quorate_guest::{Refusal, caller, delete, get, get_text, log, put, time};

quorate_guest::program!(registry);

const PARTIES: [&str; 3] = ["acme", "bolt", "cora"];
const MAX_TRANSFER: u64 = 1_000_000;

fn registry(input: &[u8]) -> Result<String, Refusal> {
    let words = Vec::from_iter(str::from_utf8(input)?.split(' '));
    match words[..] {
        ["issue", asset, amount] => issue(name(asset)?, amount.parse()?),
        ["transfer", id, asset, receiver, amount] => {
            transfer(name(id)?, name(asset)?, receiver, amount.parse()?)
        }
        _ => Err("expected 'issue ASSET AMOUNT' or 'transfer ID ASSET PARTY AMOUNT'".into()),
    }
}

fn issue(asset: &str, amount: u64) -> Result<String, Refusal> {
    let issuer = format!("issuers/{asset}");
    if get(&issuer).is_some() {
        return Err(format!("{asset} exists already").into());
    }
    put(issuer, caller());
    set_holding(asset, &caller(), amount);
    Ok(format!("{} has issued {amount} {asset}", caller()))
}

fn transfer(id: &str, asset: &str, receiver: &str, amount: u64) -> Result<String, Refusal> {
    let sender = caller();
    if !PARTIES.contains(&receiver) {
        return Err(format!("{receiver} is no party").into());
    }
    if !(1..=MAX_TRANSFER).contains(&amount) {
        return Err(format!("a transfer moves 1 to {MAX_TRANSFER} units").into());
    }

    // After a timeout, the sender does not know the outcome. With the same id, it can safely retry.
    let record = format!("transfers/{sender}/{id}");
    if get(&record).is_some() {
        return Err(format!("transfer {id} was made already").into());
    }
    put(record, format!("{amount} {asset} to {receiver} at {}", time().as_secs()));

    let held = holding(asset, &sender);
    log(format!("{sender} holds {held} {asset}"));
    let left = held.checked_sub(amount).ok_or_else(|| format!("{sender} holds only {held}"))?;
    set_holding(asset, &sender, left);
    set_holding(asset, receiver, holding(asset, receiver) + amount);
    Ok(format!("{sender} has given {amount} {asset} to {receiver}"))
}

/// A name with a slash could reach another asset's keys.
fn name(word: &str) -> Result<&str, Refusal> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_plain && (1..=40).contains(&word.len()) {
        return Ok(word);
    }
    Err("a name has 1 to 40 letters, digits and '-'".into())
}

fn holding(asset: &str, party: &str) -> u64 {
    let stored = get_text(format!("holdings/{asset}/{party}"));
    stored.map_or(0, |amount| amount.parse().expect("only this program writes holdings"))
}

fn set_holding(asset: &str, party: &str, amount: u64) {
    let key = format!("holdings/{asset}/{party}");
    if amount == 0 { delete(key) } else { put(key, amount.to_string()) }
}
