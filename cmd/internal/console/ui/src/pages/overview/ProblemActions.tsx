import { addressOf } from '../../api/coordination'
import type { Problem } from '../../api/inspect'
import { instanceTarget, nodeTarget } from '../../api/registry'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { keyFromBase64 } from '../../lib/text'
import { ExplainLink } from '../../parts/ExplainLink'
import { SkipAction } from '../coordination/CursorActions'
import { ForgetHostAction } from '../hosts/ForgetHost'
import { ForgetServiceAction } from '../services/ForgetService'
import { DrainAction, ResumeAction } from '../services/TrafficActions'

/** Offers the actions that fit a problem. */
export function ProblemActions({ problem: { kind, service, node, queue, topic, cursor, seq, remedy } }: { problem: Problem }) {
  const drained = remedy?.kind === 'remedy.service_resume' && remedy.args?.instance
  return (
    <div class="row">
      {node && (kind === 'agent_stuck' || kind === 'service_degraded') && (
        <DrainAction target={nodeTarget(node)}>{t('Drain host')}</DrainAction>
      )}
      {node && remedy?.kind === 'remedy.node_resume' && <ResumeAction target={nodeTarget(node)}>{t('Resume host')}</ResumeAction>}
      {service && drained && <ResumeAction target={instanceTarget(service, drained)}>{t('Resume instance')}</ResumeAction>}
      {node && kind === 'host_lost' && <ForgetHostAction name={node} />}
      {service && kind === 'service_vanished' && <ForgetServiceAction name={service} />}
      {queue && kind === 'dead_letters' && (
        <a class="button" href={link('queues', { queue: keyFromBase64(queue), view: 'dead' })}>
          {t('View dead letters')}
        </a>
      )}
      {kind === 'subscriber_failing' && seq && (
        <SkipAction topic={addressOf(keyFromBase64(topic))} cursor={keyFromBase64(cursor)} seq={seq} />
      )}
      {service ? <ExplainLink kind="service" name={service} /> : node && <ExplainLink kind="node" name={node} />}
    </div>
  )
}
