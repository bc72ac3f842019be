// A bank: only acme issues money, a party spends only its own, and no balance goes below zero.
//
// It has the same inputs and keys as the bank in Rust, so either can replace the other.

import { caller, get, input, keys, log, put, refuse, reply } from "../quorate";

const ISSUER = "acme";

export function call(): void {
  const words = input().split(" ");
  if (words.length == 3 && words[0] == "issue") {
    if (caller() != ISSUER) refuse("only acme issues money");
    reply(deposit(words[1], parse(words[2])).toString());
  } else if (words.length == 3 && words[0] == "transfer") {
    const amount = parse(words[2]);
    withdraw(caller(), amount);
    reply(deposit(words[1], amount).toString());
  } else if (words.length == 1 && words[0] == "total") {
    reply(total().toString());
  } else {
    refuse("expected 'issue PARTY AMOUNT', 'transfer PARTY AMOUNT' or 'total'");
  }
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
  log(party + " has " + balance.toString());
  if (balance < amount) refuse("insufficient funds");
  put(key, (balance - amount).toString());
}

function deposit(party: string, amount: u64): u64 {
  const key = "balance/" + party;
  const balance = read(key) + amount;
  if (balance < amount) refuse("the balance is too large");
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
