// Shortens users' texts and values for table cells.
import { type Bytes, decode, toKey, visible } from './text'

const longestCell = 100

/** Returns the beginning of a text as one line, with invisible characters escaped. */
export function shorten(text: string, longest = longestCell) {
  const characters = Array.from(text)
  return visible(characters.slice(0, longest).join('')) + (characters.length > longest ? '…' : '')
}

/** Is like shorten, for a value that need not be text. */
export const shortValue = (value: Bytes) => shorten(decode(value) ?? toKey(value.subarray(0, longestCell)))
