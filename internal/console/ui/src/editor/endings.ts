// Follows the line breaks that have an unusual ending through edits, moves, the clipboard, undo and redo.
import { invertedEffects } from '@codemirror/commands'
import { type ChangeDesc, type EditorState, MapMode, StateEffect, StateField, type Transaction } from '@codemirror/state'
import { EditorView } from '@codemirror/view'
import type { Break } from '../lib/draft'

/** Returns the new offset of the line break at an offset, or null if the changes delete it. */
const follow = (changes: ChangeDesc, at: number) => changes.mapPos(at, 1, MapMode.TrackAfter)

function move(breaks: Break[], changes: ChangeDesc) {
  return breaks.map(({ at, ending }) => ({ at: follow(changes, at), ending })).filter((moved): moved is Break => moved.at !== null)
}

/** Gives the line breaks that an undo or a redo inserts their former endings. */
const restore = StateEffect.define<Break[]>({ map: move })

/** A part of the text, and the unusual endings of its line breaks by their index. */
type Excerpt = { text: string; endings: (string | undefined)[] }

const breakOffsets = (text: string, start: number) => Array.from(text.matchAll(/\n/g), ({ index }) => start + index)

function excerpt(state: EditorState, from: number, to: number): Excerpt {
  const text = state.sliceDoc(from, to)
  const endings = new Map(state.field(exceptions).map(({ at, ending }) => [at, ending]))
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
  return offsets.map((at, i) => ({ at, ending: endings[i] })).filter((found): found is Break => found.ending !== undefined)
}

export const exceptions: StateField<Break[]> = StateField.define<Break[]>({
  create: () => [],
  update(breaks, transaction) {
    const { changes, effects } = transaction
    if (changes.empty) return breaks
    const restored = effects.flatMap((effect) => (effect.is(restore) ? effect.value : [])).concat(carried(transaction))
    const moved = move(breaks, changes)
    return restored.length > 0 ? [...moved, ...restored].toSorted((a, b) => a.at - b.at) : moved
  },
  provide: (field) =>
    invertedEffects.of(({ startState, changes }) => {
      const deleted = startState.field(field).filter(({ at }) => follow(changes, at) === null)
      return deleted.length > 0 ? [restore.of(deleted)] : []
    }),
})
