// Keys, values and names are arbitrary bytes. This file makes them readable without losing any.

export type Bytes = Uint8Array<ArrayBuffer>

/** A key as the console shows it and reads it: text in which \xNN is a byte and \\ a backslash. Each key has one such form. */
export type Key = string

const unseen = /[\p{C}\p{Zl}\p{Zp}]/gu
const named: Record<string, string> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' }
const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

export const hex = (n: number, digits = 2) => n.toString(16).padStart(digits, '0')
export const encode = (text: string): Bytes => new TextEncoder().encode(text)
export const toBase64 = (bytes: Bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''))
export const fromBase64 = (text = ''): Bytes => Uint8Array.from(atob(text), (char) => char.charCodeAt(0))

/** Returns undefined for bytes that are not UTF-8. */
export function decode(bytes: Bytes) {
  try {
    return strict.decode(bytes)
  } catch {
    return undefined
  }
}

/** Escapes what can't be seen, as `muster ctl` does: \n, \x1b, \u202e. */
export function visible(text = '', keep = '') {
  return text.replace(unseen, (char) => {
    if (keep.includes(char)) return char
    const code = char.codePointAt(0)!
    return named[char] ?? (code < 0x80 ? `\\x${hex(code)}` : code < 0x10000 ? `\\u${hex(code, 4)}` : `\\U${hex(code, 8)}`)
  })
}

const escapeBytes = (bytes: Bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join('')

export function toKey(bytes: Bytes): Key {
  const text = decode(bytes)
  if (text !== undefined) return text.replaceAll('\\', '\\\\').replace(unseen, (char) => escapeBytes(encode(char)))
  let key = ''
  for (let at = 0; at < bytes.length;) {
    const length = bytes[at] >= 0xf0 ? 4 : bytes[at] >= 0xe0 ? 3 : bytes[at] >= 0xc0 ? 2 : 1
    const char = bytes.subarray(at, at + length)
    const valid = decode(char) !== undefined
    key += valid ? toKey(char) : `\\x${hex(bytes[at])}`
    at += valid ? length : 1
  }
  return key
}

export function keyBytes(key: Key): Bytes {
  const unescape = (escape: string) => (escape === '\\\\' ? 0x5c : parseInt(escape.slice(2), 16))
  return Uint8Array.from(key.split(/(\\\\|\\x[0-9a-fA-F]{2})/).flatMap((part, i) => (i % 2 ? [unescape(part)] : [...encode(part)])))
}

/** The one form of a key that the user typed or pasted. */
export const typedKey = (text: string) => toKey(keyBytes(text))

export const keyFromBase64 = (text?: string) => toKey(fromBase64(text))
export const keyToBase64 = (key: Key) => toBase64(keyBytes(key))

/** The folder that holds a key, with its closing slash. */
export const folderOf = (key: Key) => key.slice(0, key.lastIndexOf('/') + 1)

/** The start of a value in base64, as one line. */
export function preview(base64 = '') {
  const longest = 160
  const start = fromBase64(base64.slice(0, longest))
  const text = decode(start)
  return (text === undefined ? toKey(start) : visible(text)) + (base64.length > longest ? '…' : '')
}
