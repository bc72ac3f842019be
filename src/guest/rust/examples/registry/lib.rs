//! A registry of assets that several organisations share. `README.md` uses it.
//!
//! | input | effect |
//! | --- | --- |
//! | `issue ASSET AMOUNT` | creates a new asset, all of which the caller holds |
//! | `transfer ASSET PARTY AMOUNT` | gives some of the caller's holding to another party |
//!
//! An input that begins with a number, as in `#7 transfer gold bolt 30`, can safely be [repeated](once).

use quorate_guest::{Refusal, caller, delete, get, get_text, is_party, log, once, put};

quorate_guest::program!(|input| once(input, registry));

/// This bounds all keys, because only parties hold assets.
const MAX_ASSETS_PER_PARTY: u64 = 100;
const MAX_TRANSFER: u64 = 1_000_000;

fn registry(command: &str) -> Result<String, Refusal> {
    let words = Vec::from_iter(command.split(' '));
    match words[..] {
        ["issue", asset, amount] => issue(name(asset)?, amount.parse()?),
        ["transfer", asset, receiver, amount] => transfer(name(asset)?, receiver, amount.parse()?),
        _ => Err("expected 'issue ASSET AMOUNT' or 'transfer ASSET PARTY AMOUNT'".into()),
    }
}

fn issue(asset: &str, amount: u64) -> Result<String, Refusal> {
    let issuer = format!("issuers/{asset}");
    if get(&issuer).is_some() {
        return Err(format!("{asset} exists already").into());
    }
    let counter = format!("issued-by/{}", caller());
    let issued = read(&counter);
    if issued >= MAX_ASSETS_PER_PARTY {
        return Err(format!("a party issues at most {MAX_ASSETS_PER_PARTY} assets").into());
    }
    put(counter, (issued + 1).to_string());
    put(issuer, caller());
    set_holding(asset, &caller(), amount);
    Ok(format!("{} has issued {amount} {asset}", caller()))
}

fn transfer(asset: &str, receiver: &str, amount: u64) -> Result<String, Refusal> {
    let sender = caller();
    if !is_party(receiver) {
        return Err(format!("{receiver} is no party").into());
    }
    if !(1..=MAX_TRANSFER).contains(&amount) {
        return Err(format!("a transfer moves 1 to {MAX_TRANSFER} units").into());
    }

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
    read(&format!("holdings/{asset}/{party}"))
}

fn read(key: &str) -> u64 {
    get_text(key).map_or(0, |number| number.parse().expect("only this program writes its keys"))
}

fn set_holding(asset: &str, party: &str, amount: u64) {
    let key = format!("holdings/{asset}/{party}");
    if amount == 0 { delete(key) } else { put(key, amount.to_string()) }
}
