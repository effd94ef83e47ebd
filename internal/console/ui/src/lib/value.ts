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

export function show(value: Bytes, format: Format) {
  switch (format) {
    case 'text':
    case 'yaml':
      return visible(decode(value), '\n\t')
    case 'json':
      return visible(indent(decode(value)!), '\n')
    case 'hex':
      return Array.from(value, (byte, i) => hex(byte) + (i % 16 === 15 ? '\n' : ' '))
        .join('')
        .trimEnd()
    case 'base64':
      return toBase64(value)
  }
}

/** Whether a text field keeps the value as it is. It would change carriage returns and hide control characters. */
export const isPlainText = (value: Bytes) => decode(value) === show(value, 'text')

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
