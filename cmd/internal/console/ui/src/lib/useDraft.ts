import { signal } from '@preact/signals'
import { useMemo } from 'preact/hooks'

/** The content of a field that starts as a parameter of the URL, and starts again when that changes. */
export const useDraft = <T>(initial: T) => useMemo(() => signal(initial), [initial])
