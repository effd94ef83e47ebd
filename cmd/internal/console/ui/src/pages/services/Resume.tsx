import { resume, type Target } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { readOverride, ReplacedOverride } from './ReplacedOverride'

export function Resume({ target }: { target: Target }) {
  const current = useLoad((signal) => readOverride(target, signal), [target.path], { every: 2000 })
  return (
    <Confirm
      title={t('Resume {name}', { name: target.name })}
      verb={t('Resume')}
      command={ctl(`${target.kind} resume`, [target.name])}
      action={() => resume(target)}
    >
      <div class="stack" aria-busy={current.busy}>
        <p>{t('This ends the drain, maintenance or weight that was set for it. A host and its instances are resumed separately.')}</p>
        <ReplacedOverride from={current}>
          {current.data?.parts
            ? t('Resuming ends your own setting, or all of them if you have none:')
            : t('Resuming ends the current setting:')}
        </ReplacedOverride>
      </div>
    </Confirm>
  )
}
