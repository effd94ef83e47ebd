import { useState } from 'preact/hooks'

/** The place in a list that the server pages. It returns to the start when an input changes. */
export function useCursor<T>(inputs: unknown[]) {
  const id = JSON.stringify(inputs)
  const [state, setState] = useState({ id, trail: [] as T[] })
  const trail = state.id === id ? state.trail : []
  return {
    at: trail.at(-1),
    /** The props of a Pager, given where the next page starts. */
    steps: (next?: T) => ({
      previous: trail.length > 0 && (() => setState({ id, trail: trail.slice(0, -1) })),
      next: !!next && (() => setState({ id, trail: [...trail, next] })),
    }),
  }
}
