import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { type Entry, save } from '../../api/kv'
import type { Mistake } from '../../editor/syntax'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { announce, closeDialog, writeInDialog } from '../../lib/overlays'
import { go, link, route } from '../../lib/route'
import { type Bytes, type Key, keyBytes } from '../../lib/text'
import { useSubmit } from '../../lib/useSubmit'
import { formatsOf } from '../../lib/value'
import { CopyCommand } from '../../parts/CopyCommand'
import { Failure } from '../../parts/Failure'
import { Notice } from '../../parts/Notice'
import { ReservedWarning } from '../../parts/ReservedWarning'
import { Diff } from './Diff'
import { MistakeNotice } from './MistakeNotice'

type Props = { name: Key; value: Bytes; mistake?: Mistake; seen: Entry | null; onBack: () => void }

/** Linux refuses a longer argument, so no command is offered for a larger value. */
const longestArgument = (128 << 10) - 1

/** Shows what a save will change, and saves only if the key still is what the difference starts from. */
export function Review({ name, value, mistake, seen, onBack }: Props) {
  const [conflict, setConflict] = useState<{ current: Entry | null }>()
  const base = conflict ? conflict.current : seen
  const breaksJSON = useMemo(
    () => base && formatsOf(name, base.value).includes('json') && !formatsOf(name, value).includes('json'),
    [name, value, base],
  )
  const command = useMemo(
    () => (value.length > longestArgument ? undefined : ctl('put', [keyBytes(name), value], { 'ignore-lease': Boolean(base?.lease) })),
    [name, value, base],
  )

  const { submit, busy, error } = useSubmit(async () => {
    const { result: conflict, stillOpen } = await writeInDialog(() => save(name, value, base))
    if (conflict) return setConflict(conflict)
    announce(t('Saved {key}', { key: name }))
    if (!stillOpen) return
    closeDialog()
    go(link('keys', { key: name, prefix: route.value.page === 'keys' ? route.value.params.prefix : '' }))
  })

  // A conflict takes the focus off the button, so that a second Enter overwrites nothing.
  const back = useRef<HTMLButtonElement>(null)
  useLayoutEffect(() => conflict && back.current!.focus(), [conflict])

  return (
    <form class="stack" onSubmit={submit}>
      {conflict && (
        <>
          <div role="alert">
            <Notice tone="warn">{t('Not saved: somebody else has written or deleted this key.')}</Notice>
          </div>
          <h3>{t('Their change')}</h3>
          <Diff before={seen?.value} after={base?.value} />
        </>
      )}
      <h3>{t('What saving will change in {key}', { key: name })}</h3>
      <Diff before={base?.value} after={value} />
      {mistake && <MistakeNotice mistake={mistake} />}
      {breaksJSON && !mistake && <Notice tone="warn">{t('The stored value is valid JSON, and the new one is not.')}</Notice>}
      <ReservedWarning keys={[name]} />
      <Failure error={error} />
      <div class="buttons">
        <CopyCommand command={command} />
        <button type="button" ref={back} aria-disabled={busy} onClick={busy ? undefined : onBack}>
          {t('Back')}
        </button>
        <button class={conflict ? 'primary danger' : 'primary'} aria-disabled={busy}>
          {conflict ? t('Overwrite') : t('Save')}
        </button>
      </div>
    </form>
  )
}
