import type { Host } from '../../api/inspect'
import { nodeTarget } from '../../api/registry'
import { t } from '../../lib/i18n'
import { DrainAction, ResumeAction } from '../services/TrafficActions'
import { ForgetHostAction } from './ForgetHost'

/** A host that is gone can be drained too, so that it gets no traffic when it returns. */
export function HostActions({ host: { name, state, override } }: { host: Host }) {
  const target = nodeTarget(name)
  return (
    <>
      {state !== 'up' && <ForgetHostAction name={name}>{t('Forget')}</ForgetHostAction>}
      {override && <ResumeAction target={target} />}
      <DrainAction target={target} />
    </>
  )
}
