// A bank: only acme issues money, a party spends only its own, and no balance goes below zero.
//
// It has the same inputs and keys as the bank in Rust, so either can replace the other.

import { caller, get, isParty, keys, once, put, refuse } from "../quorate";

const ISSUER = "acme";

export function call(): void {
  once((command) => bank(command.split(" ")).toString());
}

function bank(words: string[]): u64 {
  if (words.length == 3 && words[0] == "issue") {
    if (caller() != ISSUER) refuse("only acme issues money");
    const amount = parse(words[2]);
    if (amount > u64.MAX_VALUE - total()) refuse("the total would be too large");
    return deposit(words[1], amount);
  }
  if (words.length == 3 && words[0] == "transfer") {
    const amount = parse(words[2]);
    withdraw(caller(), amount);
    return deposit(words[1], amount);
  }
  if (words.length != 1 || words[0] != "total") refuse("expected 'issue PARTY AMOUNT', 'transfer PARTY AMOUNT' or 'total'");
  return total();
}

function parse(text: string): u64 {
  // The parser wraps around, and ignores what follows the digits.
  const amount = U64.parseInt(text, 10);
  if (amount == 0 || amount.toString() != text) refuse("the amount must be a positive number");
  return amount;
}

function read(key: string): u64 {
  const balance = get(key);
  return balance ? U64.parseInt(balance, 10) : 0;
}

function withdraw(party: string, amount: u64): void {
  const key = "balance/" + party;
  const balance = read(key);
  if (balance < amount) refuse("insufficient funds");
  put(key, (balance - amount).toString());
}

function deposit(party: string, amount: u64): u64 {
  // Otherwise a typo would lose the money, and a party could open accounts until `total` fails.
  if (!isParty(party)) refuse(party + " is no party");
  const key = "balance/" + party;
  const balance = read(key) + amount;
  put(key, balance.toString());
  return balance;
}

function total(): u64 {
  const accounts = keys("balance/");
  let sum: u64 = 0;
  for (let index = 0; index < accounts.length; index++) {
    sum += read(accounts[index]);
    assert(sum >= read(accounts[index]), "the total is too large");
  }
  return sum;
}
