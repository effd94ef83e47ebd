import type { Target } from '../../api/registry'
import { t } from '../../lib/i18n'
import { Action } from '../../parts/Action'
import { Drain } from './Drain'
import { Resume } from './Resume'

type Props = { target: Target; children?: string }

export function DrainAction({ target, children = t('Drain') }: Props) {
  return (
    <Action opens={<Drain target={target} />} writes={{ key: target.overrideKey }}>
      {children}
    </Action>
  )
}

export function ResumeAction({ target, children = t('Resume') }: Props) {
  return (
    <Action opens={<Resume target={target} />} writes={[{ key: target.overrideKey }, { key: target.noteKey }]}>
      {children}
    </Action>
  )
}
