// Follows the line breaks that have an unusual ending through edits, moves, the clipboard, undo and redo.
import { invertedEffects } from '@codemirror/commands'
import { type ChangeDesc, type EditorState, MapMode, StateEffect, StateField, type Transaction } from '@codemirror/state'
import { EditorView } from '@codemirror/view'
import type { Break } from '../lib/draft'

/** Returns the new offset of the line break at an offset, or null if the changes delete it. */
const follow = (changes: ChangeDesc, at: number) => changes.mapPos(at, 1, MapMode.TrackAfter)

function move<T extends { at: number }>(breaks: T[], changes: ChangeDesc) {
  return breaks.flatMap((found) => {
    const at = follow(changes, found.at)
    return at === null ? [] : [{ ...found, at }]
  })
}

/** A line break and its ending, which is undefined if it is the usual one. */
type AnyBreak = { at: number; ending?: string }

const isUnusual = (found: AnyBreak): found is Break => found.ending !== undefined

const byOffset = (breaks: AnyBreak[]) => new Map(breaks.map(({ at, ending }) => [at, ending]))

/** Gives line breaks their former endings in an undo or a redo. */
const restore = StateEffect.define<AnyBreak[]>({ map: move })

/** A part of the text, and the unusual endings of its line breaks by their index. */
type Excerpt = { text: string; endings: (string | undefined)[] }

const breakOffsets = (text: string, start: number) => Array.from(text.matchAll(/\n/g), ({ index }) => start + index)

function excerpt(state: EditorState, from: number, to: number): Excerpt {
  const text = state.sliceDoc(from, to)
  const endings = byOffset(state.field(exceptions))
  return { text, endings: breakOffsets(text, from).map((at) => endings.get(at)) }
}

const copy = StateEffect.define<Excerpt>()

/** The text that was last copied or cut. The clipboard itself gets plain line breaks. */
const copied = StateField.define<Excerpt | undefined>({
  create: () => undefined,
  update: (last, { effects }) => effects.find((effect) => effect.is(copy))?.value ?? last,
})

/** Without a selection, CodeMirror copies the caret's line. */
function rememberCopy(_: Event, view: EditorView) {
  const { state } = view
  const { from, to, empty } = state.selection.main
  const line = state.doc.lineAt(from)
  view.dispatch({ effects: copy.of(empty ? excerpt(state, line.from, line.to + 1) : excerpt(state, from, to)) })
}

export const clipboard = [copied, EditorView.domEventObservers({ copy: rememberCopy, cut: rememberCopy })]

/** Returns the inserted line breaks that keep an unusual ending, because they were moved or pasted from elsewhere in the text. */
function carried(transaction: Transaction): Break[] {
  const [moves, pastes] = [transaction.isUserEvent('move'), transaction.isUserEvent('input.paste')]
  if (!moves && !pastes) return []
  const source = transaction.startState.field(copied)
  let endings: Excerpt['endings'] = []
  let offsets: number[] = []
  transaction.changes.iterChanges((from, to, start, _, inserted) => {
    const text = inserted.toString()
    offsets = offsets.concat(breakOffsets(text, start))
    if (moves) endings = endings.concat(excerpt(transaction.startState, from, to).endings)
    else if (text === source?.text) endings = endings.concat(source.endings)
  }, true)
  return offsets.map((at, i) => ({ at, ending: endings[i] })).filter(isUnusual)
}

/**
 * Returns the unusual endings after a command that deletes, copies or moves the selected lines, or undefined for any other transaction.
 * Each line keeps its ending. The changes alone do not tell that, because these commands may take the line break before a line.
 */
function afterLineCommand(transaction: Transaction): Break[] | undefined {
  const command = ['delete.line', 'input.copyline', 'move.line'].find((name) => transaction.isUserEvent(name))
  if (!command) return undefined
  const { startState, newDoc, newSelection } = transaction
  const { doc } = startState
  const { from, to, empty } = startState.selection.main
  const [start, end] = [doc.lineAt(from).number - 1, doc.lineAt(empty ? to : to - 1).number]
  const lines = Array.from({ length: doc.lines }, (_, i) => i)
  const [above, selected, below] = [lines.slice(0, start), lines.slice(start, end), lines.slice(end)]
  let parts = [above, below]
  if (command === 'input.copyline') parts = [above, selected, selected, below]
  if (command === 'move.line') {
    const down = newSelection.main.from > from
    parts = down ? [above, below.slice(0, 1), selected, below.slice(1)] : [above.slice(0, -1), selected, above.slice(-1), below]
  }
  const order = parts.flat()
  const { endings } = excerpt(startState, 0, doc.length)
  // The last line has no ending. If it moves up, it takes the ending of the line that becomes the last.
  endings.push(endings[order.at(-1) ?? 0])
  return breakOffsets(newDoc.toString(), 0)
    .map((at, i) => ({ at, ending: endings[order[i]] }))
    .filter(isUnusual)
}

function update(breaks: Break[], transaction: Transaction): Break[] {
  const { changes, effects } = transaction
  if (changes.empty && !effects.some((effect) => effect.is(restore))) return breaks
  const rearranged = afterLineCommand(transaction)
  if (rearranged) return rearranged
  const restored = effects.flatMap((effect) => (effect.is(restore) ? effect.value : [])).concat(carried(transaction))
  const moved = move(breaks, changes)
  if (restored.length === 0) return moved
  return Array.from(byOffset([...moved, ...restored]), ([at, ending]) => ({ at, ending }))
    .filter(isUnusual)
    .toSorted((a, b) => a.at - b.at)
}

/** Returns the line breaks whose endings would be wrong if only the text of a transaction were undone. */
function overwritten(breaks: Break[], transaction: Transaction): AnyBreak[] {
  const after = update(breaks, transaction)
  if (after === breaks) return []
  const [before, undone] = [byOffset(breaks), byOffset(move(after, transaction.changes.invertedDesc))]
  return [...new Set([...before.keys(), ...undone.keys()])]
    .filter((at) => before.get(at) !== undone.get(at))
    .map((at) => ({ at, ending: before.get(at) }))
}

export const exceptions: StateField<Break[]> = StateField.define<Break[]>({
  create: () => [],
  update,
  provide: (field) =>
    invertedEffects.of((transaction) => {
      const former = overwritten(transaction.startState.field(field), transaction)
      return former.length > 0 ? [restore.of(former)] : []
    }),
})
