import { useEffect, useState } from 'preact/hooks'
import { inspect } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { adjust } from '../../lib/route'
import { useLoad } from '../../lib/useLoad'
import { Gaps } from '../../parts/Gaps'

/** The page follows the slider once it has rested this many milliseconds. */
const settle = 60

/** Chooses the revision that the whole page shows. Its right end is 0: the present. */
export function RevisionSlider({ rev }: { rev: number }) {
  const range = useLoad((signal) => inspect('revision', {}, signal), [])
  const written = useLoad(async (signal) => rev && (await inspect('revision', { rev }, signal)).time, [rev])
  const [moved, setMoved] = useState<number>()
  const { oldest_rev = 1, newest_rev = 1 } = range.data ?? {}
  const shown = moved ?? (rev || newest_rev)

  useEffect(() => {
    if (moved === undefined) return
    const timer = setTimeout(() => {
      adjust({ rev: moved < newest_rev ? moved : 0 })
      setMoved(undefined)
    }, settle)
    return () => clearTimeout(timer)
  }, [moved])

  return (
    <>
      <div class={rev ? 'card slider warn' : 'card slider'} aria-busy={range.busy}>
        <p>
          <strong>{t('Revision {rev}', { rev: String(shown) })}</strong>
          <span class="muted">{rev ? written.data && time(written.data) : t('now')}</span>
        </p>
        <span class="muted">{oldest_rev > 1 ? t('Compacted before {rev}', { rev: String(oldest_rev) }) : t('Beginning')}</span>
        <input
          type="range"
          aria-label={t('Revision')}
          min={Math.max(oldest_rev, 1)}
          max={newest_rev}
          value={shown}
          onInput={(event) => setMoved(event.currentTarget.valueAsNumber)}
        />
        <button aria-disabled={!rev} onClick={() => adjust({ rev: 0 })}>
          {t('Back to now')}
        </button>
      </div>
      <Gaps of={range.data ?? {}} />
    </>
  )
}
