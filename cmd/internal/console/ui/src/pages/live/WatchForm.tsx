import { t } from '../../lib/i18n'
import { adjust } from '../../lib/route'
import { useDraft } from '../../lib/useDraft'
import { useSubmit } from '../../lib/useSubmit'
import { Failure } from '../../parts/Failure'
import { Field } from '../../parts/Field'

export function WatchForm(shown: { prefix: string; from: string }) {
  const prefix = useDraft(shown.prefix)
  const from = useDraft(shown.from)
  const { submit, error } = useSubmit(() => {
    if (!/^\d*$/.test(from.value)) throw new Error(t('A revision is a whole number.'))
    adjust({ prefix: prefix.value, from: from.value })
  })
  return (
    <form class="card padded fields" onSubmit={submit}>
      <Field label={t('Prefix')} value={prefix} example={t('All keys')} optional />
      <Field label={t('From revision')} value={from} example={t('now')} optional />
      <button class="primary">{t('Watch')}</button>
      <Failure error={error} />
    </form>
  )
}
