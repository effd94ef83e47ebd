import type { Signal } from '@preact/signals'
import { useEffect, useState } from 'preact/hooks'
import type { Syntax } from '../../editor/syntax'
import type { Draft } from '../../lib/draft'
import { t } from '../../lib/i18n'
import { CodeField } from './CodeField'
import { PlainField } from './PlainField'
import type { EditorModule } from './useEditorModule'

type Props = { module: EditorModule | 'loading' | 'failed'; draft: Signal<Draft>; syntax?: Syntax }

const endingNames: Record<string, string> = { '\n': 'LF', '\r\n': 'CRLF', '\r': 'CR' }

/** Describes the bytes that the field keeps but does not show. */
function hiddenBytes({ mark, ending, exceptions }: Draft) {
  const name = { ending: endingNames[ending] }
  const endings =
    exceptions.length > 0 ? t('Mixed line endings; new lines get {ending}', name) : ending !== '\n' && t('{ending} line endings', name)
  return [mark && t('Byte order mark'), endings].filter(Boolean).join(' · ')
}

/** The field in which a value is edited. Until the editor is ready, the frame holds the focus that the dialog gives to its first field. */
export function ValueField({ module, draft, syntax }: Props) {
  // The editor measures itself and takes the focus, so it is created only after the dialog has opened.
  const [opened, setOpened] = useState(false)
  useEffect(() => setOpened(true), [])
  const loading = !opened || module === 'loading'
  return (
    <div class="value-field" role="group" aria-label={t('Editor')} aria-busy={loading} tabIndex={loading ? 0 : -1}>
      <div class="row apart">
        <span class="label">{t('Value')}</span>
        <small class="muted">{hiddenBytes(draft.value)}</small>
      </div>
      {loading ? (
        <div class="editor">
          <p class="loading">{t('Loading…')}</p>
        </div>
      ) : module === 'failed' ? (
        <PlainField draft={draft} />
      ) : (
        <CodeField module={module} draft={draft} syntax={syntax} />
      )}
    </div>
  )
}
