import type { Signal } from '@preact/signals'
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { Editor } from '../../editor/editor'
import type { Mistake, Syntax } from '../../editor/syntax'
import type { Draft } from '../../lib/draft'
import { t } from '../../lib/i18n'
import { MistakeNotice } from './MistakeNotice'
import type { EditorModule } from './useEditorModule'

type Props = { module: EditorModule; draft: Signal<Draft>; syntax?: Syntax }

/** The syntax is checked when the user has stopped typing for this many milliseconds. */
const checkAfter = 250

const phrases = () => ({
  Find: t('Find'),
  Replace: t('Replacement'),
  next: t('Next match'),
  previous: t('Previous match'),
  'match case': t('Match case'),
  regexp: t('Regular expression'),
  'by word': t('Whole words'),
  replace: t('Replace'),
  'replace all': t('Replace all'),
  close: t('Close'),
  'Go to line': t('Go to line'),
  go: t('Go'),
  'current match': t('Current match'),
  'on line': t('on line'),
  'replaced match on line $': t('Replaced the match on line {line}', { line: '$' }),
  'replaced $ matches': t('Matches replaced: {n}', { n: '$' }),
  'Selection deleted': t('Selection deleted'),
  'Control character': t('Invisible character'),
})

/** The editor, and the result of its syntax check. It reads the draft once, and from then on only writes it. */
export function CodeField({ module, draft, syntax }: Props) {
  const host = useRef<HTMLDivElement>(null)
  const editor = useRef<Editor>(null)
  const [checked, setChecked] = useState<{ syntax: Syntax; mistake?: Mistake }>()
  const { text } = draft.value
  const result = text && checked?.syntax === syntax ? checked : undefined
  const mistake = result?.mistake

  useLayoutEffect(() => {
    const onChange = (next: Draft) => void (draft.value = next)
    const created = module.createEditor(host.current!, { draft: draft.peek(), label: t('Value'), phrases: phrases(), onChange })
    editor.current = created
    if (document.activeElement === host.current!.parentElement) created.focus()
    return created.destroy
  }, [module, draft])
  useLayoutEffect(() => editor.current!.setSyntax(syntax), [syntax])
  useLayoutEffect(() => editor.current!.mark(mistake), [mistake])
  useEffect(() => {
    const timer = setTimeout(() => setChecked(syntax && { syntax, mistake: module.findMistake(text, syntax) }), checkAfter)
    return () => clearTimeout(timer)
  }, [module, text, syntax])

  return (
    <>
      <div class="editor" ref={host} />
      <div class="syntax-check" role="status">
        {result && !mistake && <p class="muted">{t('Valid {syntax}', { syntax: result.syntax.toUpperCase() })}</p>}
        {mistake && (
          <MistakeNotice mistake={mistake}>
            <button type="button" class="inline" onClick={() => editor.current!.goTo(mistake)}>
              {t('Go to the error')}
            </button>
          </MistakeNotice>
        )}
      </div>
    </>
  )
}
