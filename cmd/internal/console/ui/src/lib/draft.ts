// Editors know only one kind of line break and hide a byte order mark. A draft keeps both beside the text, so that saving changes no
// byte that the user did not change.

/** A line break: its offset in the draft's text, and the characters that are stored for it. */
export type Break = { at: number; ending: string }

export type Draft = {
  /** The text without a byte order mark, with \n for every line break. */
  text: string
  /** The byte order mark, or the empty string. */
  mark: string
  /** The most frequent line ending, which new lines get. */
  ending: string
  /** The line breaks that have another ending, in order. */
  exceptions: Break[]
}

const byteOrderMark = '\ufeff'

export function toDraft(stored: string): Draft {
  const mark = /^\ufeff*/.exec(stored)![0]
  const breaks: Break[] = []
  const counts: Record<string, number> = { '\n': 0, '\r\n': 0, '\r': 0 }
  let removed = 0
  const text = stored.slice(mark.length).replace(/\r\n?|\n/g, (ending, offset: number) => {
    breaks.push({ at: offset - removed, ending })
    removed += ending.length - 1
    counts[ending]++
    return '\n'
  })
  const ending = Object.keys(counts).reduce((most, other) => (counts[other] > counts[most] ? other : most))
  return { text, mark, ending, exceptions: breaks.filter((found) => found.ending !== ending) }
}

export function fromDraft({ text, mark, ending, exceptions }: Draft) {
  let next = 0
  // Pasted text may bring its own byte order mark.
  const start = text.startsWith(byteOrderMark) ? '' : mark
  return start + text.replace(/\n/g, (_, at: number) => (exceptions[next]?.at === at ? exceptions[next++].ending : ending))
}

/**
 * Returns the draft after one edit in a text field, which reports only its new text and its caret. The caret is at the end of the edit,
 * which tells apart edits that give the same text, such as deleting the first or the second of two line breaks.
 */
export function withText(draft: Draft, text: string, caret: number): Draft {
  const old = draft.text
  const shorter = Math.min(old.length, text.length)
  let [head, tail] = [0, 0]
  while (tail < Math.min(shorter, text.length - caret) && old.at(-1 - tail) === text.at(-1 - tail)) tail++
  while (head + tail < shorter && old[head] === text[head]) head++
  const exceptions = draft.exceptions.flatMap(({ at, ending }) => {
    if (at < head) return [{ at, ending }]
    return at < old.length - tail ? [] : [{ at: at + text.length - old.length, ending }]
  })
  return { ...draft, text, exceptions }
}
