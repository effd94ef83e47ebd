import { useSignal } from '@preact/signals'
import { useLayoutEffect } from 'preact/hooks'
import type { Entry } from '../../api/kv'
import { t } from '../../lib/i18n'
import { closeDialog } from '../../lib/overlays'
import { type Bytes, type Key, typedKey } from '../../lib/text'
import { useSubmit } from '../../lib/useSubmit'
import { type Format, isPlainText, parse, show } from '../../lib/value'
import { Dialog } from '../../parts/Dialog'
import { Failure } from '../../parts/Failure'
import { Field } from '../../parts/Field'
import { FormatChoice } from './FormatChoice'
import { Review } from './Review'

/** Edits the key that the user saw, or makes a new one if seen is null. Nothing is written before the review. */
export function EditKey({ name, seen }: { name: Key; seen: Entry | null }) {
  const original = seen?.value ?? new Uint8Array()
  const key = useSignal(name)
  const format = useSignal<Format>(isPlainText(original) ? 'text' : 'hex')
  const text = useSignal(show(original, format.value))
  const reviewed = useSignal<Bytes>()
  const { submit, attempt, error } = useSubmit(() => (reviewed.value = parse(text.value, format.value)))
  const untouched = () => text.value === show(original, format.value)
  const mayClose = () => untouched() || confirm(t('Discard your changes?'))

  useLayoutEffect(() => {
    const warn = (event: Event) => void (untouched() || event.preventDefault())
    addEventListener('beforeunload', warn)
    return () => removeEventListener('beforeunload', warn)
  }, [])

  function convert(next: Format) {
    const value = parse(text.value, format.value)
    if (next === 'text' && !isPlainText(value))
      throw new Error(t('This value has bytes that a text field would change. Edit it as hex or Base64.'))
    text.value = show(value, next)
    format.value = next
  }

  const title = seen ? t('Edit {key}', { key: name }) : t('New key')
  if (reviewed.value) {
    return (
      <Dialog key="review" title={title} kind="wide" mayClose={mayClose}>
        <Review name={typedKey(key.value)} value={reviewed.value} seen={seen} onBack={() => (reviewed.value = undefined)} />
      </Dialog>
    )
  }
  return (
    <Dialog key="edit" title={title} kind="wide" mayClose={mayClose}>
      <form class="stack" onSubmit={submit}>
        {!seen && <Field label={t('Key')} value={key} />}
        <label class="field">
          {t('Value')}
          <textarea rows={12} spellcheck={false} value={text.value} onInput={(event) => (text.value = event.currentTarget.value)} />
        </label>
        <FormatChoice formats={['text', 'hex', 'base64']} value={format.value} onChange={(next) => attempt(() => convert(next))} />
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
