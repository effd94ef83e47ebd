import { useEffect, useState } from 'preact/hooks'
import type * as Editor from '../../editor/editor'

export type EditorModule = typeof Editor

/** How many milliseconds the user waits for the editor before getting a plain text field. */
const patience = 10_000

/** Loads the editor's code. Once the result is 'failed', it stays so, because the user may already be typing in the plain field. */
export function useEditorModule() {
  const [module, setModule] = useState<EditorModule | 'loading' | 'failed'>('loading')
  useEffect(() => {
    const settle = (result: EditorModule | 'failed') => setModule((current) => (current === 'loading' ? result : current))
    const timer = setTimeout(settle, patience, 'failed')
    import('../../editor/editor').then(settle, () => settle('failed'))
    return () => clearTimeout(timer)
  }, [])
  return module
}
