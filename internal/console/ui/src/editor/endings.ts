// Follows the line breaks that have an unusual ending through edits, undo and redo.
import { invertedEffects } from '@codemirror/commands'
import { type ChangeDesc, MapMode, StateEffect, StateField } from '@codemirror/state'
import type { Break } from '../lib/draft'

/** Returns the new offset of the line break at an offset, or null if the changes delete it. */
const follow = (changes: ChangeDesc, at: number) => changes.mapPos(at, 1, MapMode.TrackAfter)

function move(breaks: Break[], changes: ChangeDesc) {
  return breaks.map(({ at, ending }) => ({ at: follow(changes, at), ending })).filter((moved): moved is Break => moved.at !== null)
}

/** Gives the line breaks that an undo or a redo inserts their former endings. */
const restore = StateEffect.define<Break[]>({ map: move })

export const exceptions = StateField.define<Break[]>({
  create: () => [],
  update(breaks, { changes, effects }) {
    if (changes.empty) return breaks
    const restored = effects.flatMap((effect) => (effect.is(restore) ? effect.value : []))
    const moved = move(breaks, changes)
    return restored.length > 0 ? [...moved, ...restored].toSorted((a, b) => a.at - b.at) : moved
  },
  provide: (field) =>
    invertedEffects.of(({ startState, changes }) => {
      const deleted = startState.field(field).filter(({ at }) => follow(changes, at) === null)
      return deleted.length > 0 ? [restore.of(deleted)] : []
    }),
})
