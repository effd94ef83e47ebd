import { useSignal } from '@preact/signals'
import { useLayoutEffect, useMemo } from 'preact/hooks'
import type { Entry } from '../../api/kv'
import { readOnly } from '../../api/session'
import type { Mistake } from '../../editor/syntax'
import { type Draft, fromDraft, toDraft } from '../../lib/draft'
import { t } from '../../lib/i18n'
import { closeDialog, isWriting } from '../../lib/overlays'
import { mayWrite } from '../../lib/permissions'
import { type Bytes, decode, type Key, typedKey } from '../../lib/text'
import { useSubmit } from '../../lib/useSubmit'
import { type Format, guessSyntax, isPlainText, parse, show } from '../../lib/value'
import { Dialog } from '../../parts/Dialog'
import { Failure } from '../../parts/Failure'
import { Field } from '../../parts/Field'
import { ReservedWarning } from '../../parts/ReservedWarning'
import { FormatChoice } from './FormatChoice'
import { Review } from './Review'
import { useEditorModule } from './useEditorModule'
import { ValueField } from './ValueField'

/** JSON and YAML are edited as the stored text. They only add highlighting and a syntax check. */
const encodingOf = (format: Format) => (format === 'hex' || format === 'base64' ? format : 'text')

const draftOf = (value: Bytes, format: Format) => toDraft(encodingOf(format) === 'text' ? decode(value)! : show(value, format))

/** Whether saving the draft would store this value. A draft that cannot be parsed holds no value. */
function holds(draft: Draft, format: Format, value: Bytes) {
  try {
    const parsed = parse(fromDraft(draft), format)
    return parsed.length === value.length && parsed.every((byte, i) => byte === value[i])
  } catch {
    return false
  }
}

/** Edits the key that the user saw, or makes a new one if seen is null. Nothing is written before the review. */
export function EditKey({ name, seen }: { name: Key; seen: Entry | null }) {
  const module = useEditorModule()
  const original = useMemo(() => seen?.value ?? new Uint8Array(), [])
  const key = useSignal(name)
  const chosen = useSignal(useMemo<Format | undefined>(() => (isPlainText(original) ? undefined : 'hex'), []))
  const first = useMemo(() => draftOf(original, chosen.value ?? 'text'), [])
  const draft = useSignal(first)
  // The stored text decides the syntax, so that a mistake doesn't turn the check off.
  const sample = first.text || draft.value.text
  const guessed = useMemo(() => guessSyntax(key.value, sample), [key.value, sample])
  const format = chosen.value ?? guessed
  const syntax = format === 'json' || format === 'yaml' ? format : undefined
  const reviewed = useSignal<{ value: Bytes; mistake?: Mistake }>()
  const { submit, attempt, error } = useSubmit(() => {
    if (readOnly.value) throw new Error(readOnly.value)
    if (!mayWrite({ key: typedKey(key.value), reads: true }))
      throw new Error(t('Your roles do not allow writing this key. Choose another name.'))
    const { text } = draft.value
    const mistake = syntax && text && typeof module === 'object' ? module.findMistake(text, syntax) : undefined
    reviewed.value = { value: parse(fromDraft(draft.value), format), mistake }
  })
  const untouched = () => holds(draft.value, chosen.value ?? 'text', original)
  const mayClose = () => !isWriting() && (untouched() || confirm(t('Discard your changes?')))

  useLayoutEffect(() => {
    const warn = (event: Event) => void (untouched() || event.preventDefault())
    addEventListener('beforeunload', warn)
    return () => removeEventListener('beforeunload', warn)
  }, [])

  function convert(next: Format) {
    if (encodingOf(next) !== encodingOf(format)) {
      const value = parse(fromDraft(draft.value), format)
      if (encodingOf(next) === 'text' && !isPlainText(value))
        throw new Error(t('This value has bytes that a text field would change. Edit it as hex or Base64.'))
      draft.value = draftOf(value, next)
    }
    chosen.value = next
  }

  const title = seen ? t('Edit {key}', { key: name }) : t('New key')
  if (reviewed.value) {
    return (
      <Dialog key="review" title={title} kind="wide" mayClose={mayClose}>
        <Review name={typedKey(key.value)} {...reviewed.value} seen={seen} onBack={() => (reviewed.value = undefined)} />
      </Dialog>
    )
  }
  return (
    <Dialog key="edit" title={title} kind="wide" mayClose={mayClose}>
      <form class="stack" onSubmit={submit}>
        {!seen && <Field label={t('Key')} value={key} />}
        <ReservedWarning keys={[typedKey(key.value)]} />
        <ValueField key={encodingOf(format)} module={module} draft={draft} syntax={syntax} />
        <FormatChoice
          formats={['text', 'json', 'yaml', 'hex', 'base64']}
          value={format}
          onChange={(next) => attempt(() => convert(next))}
        />
        <Failure error={error} />
        <div class="buttons">
          <button type="button" onClick={() => mayClose() && closeDialog()}>
            {t('Cancel')}
          </button>
          <button class="primary">{t('Review')}</button>
        </div>
      </form>
    </Dialog>
  )
}
