import type { Format } from '../../lib/value'

const fieldNames: Partial<Record<Format, RegExp>> = { json: /^( *"(?:[^"\\\n]|\\.)*":)/m, yaml: /^( *(?:- )?[\w./-]+:)(?=\s|$)/m }

/** Colours the names of fields. */
export function highlight(text: string, format: Format) {
  const pattern = fieldNames[format]
  return pattern ? text.split(pattern).map((part, i) => (i % 2 ? <span class="name">{part}</span> : part)) : text
}
