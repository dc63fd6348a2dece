// The hash XXH3 with 64 bits and the seed 0, for short inputs. Longer ones need a second algorithm.

export const MAX_BYTES = 240;

/** As much of the algorithm's default secret as short inputs use. */
const SECRET_HEX =
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221" +
  "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8" +
  "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3";
const SECRET = new DataView(Uint8Array.from(SECRET_HEX.match(/../g) ?? [], (hex) => Number.parseInt(hex, 16)).buffer);

/** @type {(at: number) => bigint} */
const key = (at) => SECRET.getBigUint64(at, true);
/** @type {(value: bigint) => bigint} */
const wrap = (value) => BigInt.asUintN(64, value);
/** @type {(value: bigint, bits: bigint) => bigint} */
const spread = (value, bits) => value ^ (value >> bits);
/** @type {(left: bigint, right: bigint) => bigint} */
const fold = (left, right) => wrap(spread(left * right, 64n));
/** @type {(state: bigint) => bigint} */
const avalanche = (state) => spread(wrap(spread(wrap(state), 37n) * 0x165667919e3779f9n), 32n);
/** @type {(data: DataView, at: number, keyAt: number) => bigint} */
const mix = (data, at, keyAt) =>
  fold(data.getBigUint64(at, true) ^ key(keyAt), data.getBigUint64(at + 8, true) ^ key(keyAt + 8));

/** @type {(data: DataView, size: number) => bigint} */
function upTo3(data, size) {
  let state = key(56) ^ key(64);
  if (size) {
    const joined = (data.getUint8(size >> 1) << 24) | (data.getUint8(0) << 16) | (size << 8) | data.getUint8(size - 1);
    state = BigInt.asUintN(32, BigInt(joined) ^ key(0) ^ key(4));
  }
  state = wrap(spread(state, 33n) * 0xc2b2ae3d27d4eb4fn);
  return spread(wrap(spread(state, 29n) * 0x165667b19e3779f9n), 32n);
}

/** @type {(data: DataView, size: number) => bigint} */
function upTo8(data, size) {
  let state = ((BigInt(data.getUint32(0, true)) << 32n) | BigInt(data.getUint32(size - 4, true))) ^ key(8) ^ key(16);
  state ^= ((state << 49n) | (state >> 15n)) ^ ((state << 24n) | (state >> 40n));
  state = wrap(state * 0x9fb21c651e98df25n);
  return spread(wrap((state ^ ((state >> 35n) + BigInt(size))) * 0x9fb21c651e98df25n), 28n);
}

/** @type {(data: DataView, size: number) => bigint} */
function upTo16(data, size) {
  const low = data.getBigUint64(0, true) ^ key(24) ^ key(32);
  const high = data.getBigUint64(size - 8, true) ^ key(40) ^ key(48);
  // Reading the same bytes as big-endian gives `low` with its bytes in reverse.
  const swapped = data.getBigUint64(0) ^ SECRET.getBigUint64(24) ^ SECRET.getBigUint64(32);
  return avalanche(BigInt(size) + swapped + high + fold(low, high));
}

/** @type {(bytes: Uint8Array) => bigint} Returns the hash of at most `MAX_BYTES`. */
export function xxh3(bytes) {
  const [data, size] = [new DataView(bytes.buffer, bytes.byteOffset, bytes.length), bytes.length];
  if (size <= 16) return (size <= 3 ? upTo3 : size <= 8 ? upTo8 : upTo16)(data, size);
  let state = BigInt(size) * 0x9e3779b185ebca87n;
  if (size <= 128) {
    for (let at = 0; 2 * at < size; at += 16) state += mix(data, at, 2 * at) + mix(data, size - 16 - at, 2 * at + 16);
    return avalanche(state);
  }
  for (let at = 0; at < 128; at += 16) state += mix(data, at, at);
  state = avalanche(state);
  for (let at = 128; at + 16 <= size; at += 16) state += mix(data, at, at - 125);
  return avalanche(state + mix(data, size - 16, 119));
}
