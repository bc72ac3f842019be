// Uses the functions of the library for AssemblyScript that its bank does not need. The input is KEY MESSAGE SIGNATURE.

import { client, cluster, input, parties, prefix, reply, sha256, verifyEd25519 } from "./quorate";

export function call(): void {
  const words = input().split(" ");
  const message = String.UTF8.encode(words[1]);
  const isValid = verifyEd25519(unhex(words[0]), message, unhex(words[2]));
  reply(`${String.UTF8.decode(prefix())} ${hex(cluster())} ${parties().join(",")} ${client()} ${hex(sha256(message))} ${isValid}`);
}

function hex(bytes: ArrayBuffer): string {
  return Uint8Array.wrap(bytes).reduce<string>((text, byte) => text + byte.toString(16).padStart(2, "0"), "");
}

function unhex(text: string): ArrayBuffer {
  const bytes = new Uint8Array(text.length / 2);
  for (let index = 0; index < bytes.length; index++) bytes[index] = U8.parseInt(text.substr(2 * index, 2), 16);
  return bytes.buffer;
}
