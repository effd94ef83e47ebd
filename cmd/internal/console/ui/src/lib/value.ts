// The forms in which a value is shown and edited.
import { t } from './i18n'
import { type Bytes, decode, encode, fromBase64, hex, type Key, toBase64, visible } from './text'

export type Format = 'text' | 'json' | 'yaml' | 'hex' | 'base64'

function isJSON(text: string) {
  try {
    return typeof JSON.parse(text) === 'object'
  } catch {
    return false
  }
}

/** The forms that fit a value, the best first. */
export function formatsOf(key: Key, value: Bytes): Format[] {
  const text = decode(value)
  if (text === undefined) return ['hex', 'base64']
  if (isJSON(text)) return ['json', 'text', 'hex', 'base64']
  return /\.ya?ml$/.test(key) || /^(---|[\w-]+:)\s/.test(text) ? ['yaml', 'text', 'hex', 'base64'] : ['text', 'hex', 'base64']
}

/** Indents JSON token by token. Parsing it would round large numbers and reorder fields. */
function indent(json: string) {
  let depth = 0
  const newline = () => '\n' + '  '.repeat(Math.min(depth, 20))
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') {
      depth++
      return token + newline()
    }
    if (token === '}' || token === ']') {
      depth--
      return newline() + token
    }
    if (token === ',') return token + newline()
    return token === ':' ? ': ' : token.trim()
  })
}

/** An emoji that is made of several: either joined pictographs, or the flag of a region. */
const composedEmoji =
  /(\p{Extended_Pictographic}(?:[\p{Emoji_Modifier}\ufe0f]?\u200d\p{Extended_Pictographic})+|\u{1f3f4}[\u{e0061}-\u{e007a}]{5}\u{e007f})/u

/** Escapes invisible characters, except those that hold an emoji together. */
const readable = (text: string, keep: string) =>
  text
    .split(composedEmoji)
    .map((part, i) => (i % 2 ? part : visible(part, keep)))
    .join('')

export function show(value: Bytes, format: Format) {
  switch (format) {
    case 'text':
    case 'yaml':
      return readable(decode(value)!, '\n\t')
    case 'json':
      return readable(indent(decode(value)!), '\n')
    case 'hex':
      return Array.from(value, (byte, i) => hex(byte) + (i % 16 === 15 ? '\n' : ' '))
        .join('')
        .trimEnd()
    case 'base64':
      return toBase64(value)
  }
}

/** Whether the value can be edited as text: it is UTF-8, and its only control characters are tabs and line endings. */
export function isPlainText(value: Bytes) {
  const text = decode(value)
  return text !== undefined && !/(?![\t\n\r])[\p{Cc}\ufffe\uffff]/u.test(text)
}

/** The syntax that a text is meant to have, even if the text has a mistake. */
export function guessSyntax(key: Key, text: string) {
  if (/\.json$/i.test(key)) return 'json'
  if (/\.ya?ml$/i.test(key)) return 'yaml'
  if (/^\s*(\{\s*["}]|\[\s*["{])/.test(text) || isJSON(text)) return 'json'
  return /^(#.*\n|\n)*(---|[\w-]+:)\s/.test(text.slice(0, 4096)) ? 'yaml' : 'text'
}

export function parse(text: string, format: Format): Bytes {
  if (format === 'hex') {
    const digits = text.replace(/\s/g, '')
    if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error(t('Write two hexadecimal digits for each byte.'))
    return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16))
  }
  try {
    return format === 'base64' ? fromBase64(text) : encode(text)
  } catch {
    throw new Error(t('This is not valid Base64.'))
  }
}
