import { type Instance, instanceTarget, nodeTarget } from '../../api/registry'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { readOverride } from './ReplacedOverride'
import { ResumeAction } from './TrafficActions'

/** Offers to resume an instance that has its own override, and to resume its host if the host's override applies to it. */
export function ResumeInstance({ service, instance: { id, node = '', override } }: { service: string; instance: Instance }) {
  const target = instanceTarget(service, id)
  // The registry puts this prefix before a host's reason. The instance's own reason may begin with it too.
  const namesHost = `${override?.reason}: `.startsWith(`node ${node}: `)
  const own = useLoad(async (signal) => (namesHost ? readOverride(target, signal) : null), [target.path, override], {
    every: namesHost ? 3000 : undefined,
  })
  if (!override) return null
  if (!namesHost) return <ResumeAction target={target} />
  if (own.data === undefined) return <span aria-busy={own.busy} />
  return (
    <>
      {own.data && <ResumeAction target={target} />}
      {own.data?.reason !== override.reason && <ResumeAction target={nodeTarget(node)}>{t('Resume host')}</ResumeAction>}
    </>
  )
}
