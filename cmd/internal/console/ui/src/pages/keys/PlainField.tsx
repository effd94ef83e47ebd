import type { Signal } from '@preact/signals'
import { useLayoutEffect, useRef } from 'preact/hooks'
import { type Draft, withText } from '../../lib/draft'
import { t } from '../../lib/i18n'
import { Notice } from '../../parts/Notice'

/** Takes the editor's place if its code cannot be loaded, for example because the member was upgraded after the page was opened. */
export function PlainField({ draft }: { draft: Signal<Draft> }) {
  const field = useRef<HTMLTextAreaElement>(null)
  useLayoutEffect(() => {
    if (document.activeElement === field.current!.parentElement) field.current!.focus()
  }, [])
  return (
    <>
      <textarea
        ref={field}
        class="editor"
        aria-label={t('Value')}
        spellcheck={false}
        value={draft.value.text}
        onInput={({ currentTarget }) => (draft.value = withText(draft.value, currentTarget.value, currentTarget.selectionEnd))}
      />
      <Notice>
        {t('The editor did not load, so the syntax is not checked. You can still edit and save. Reload the page to try again.')}
      </Notice>
    </>
  )
}
