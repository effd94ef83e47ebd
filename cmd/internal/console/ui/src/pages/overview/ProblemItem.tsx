import { useId } from 'preact/hooks'
import type { Problem } from '../../api/inspect'
import { withShortReason } from '../../lib/checkSummary'
import { say, t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { keyFromBase64, visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Icon, type IconName } from '../../parts/Icon'
import { Since } from '../../parts/Since'
import { withCommands } from '../../parts/WithCommands'
import { ProblemActions } from './ProblemActions'

type Subject = { icon: IconName; name: string; href: string }

/** Returns links to the pages that show the details of a problem. */
function subjectsOf({ kind, service, services = [], node, nodes = [], member, dc, queue, topic, prefix, key, cause }: Problem) {
  const subjects: Subject[] = []
  const add = (icon: IconName, name: string, params = {}) => subjects.push({ icon, name, href: link(icon, params) })
  if (service) add('services', visible(service), { service, instance: cause?.args?.instance })
  for (const name of new Set(node ? [node, ...nodes] : nodes)) add('hosts', visible(name), { host: name })
  for (const name of services)
    if (name !== service) add('services', visible(name), { service: name, dc: kind === 'link_stale' ? dc : undefined })
  if (dc) add('services', t('Data centre {name}', { name: dc }), { dc, service })
  if (queue) add('queues', keyFromBase64(queue), { prefix: keyFromBase64(queue) })
  if (topic) add('topics', keyFromBase64(topic), { prefix: keyFromBase64(topic) })
  if (key) add('keys', keyFromBase64(key), { key: keyFromBase64(key) })
  if (prefix) add('keys', keyFromBase64(prefix), { folder: keyFromBase64(prefix) })
  if (kind.startsWith('backup_')) add('keys', t('Backup records'), { folder: '/muster/backup/archives/' })
  if (member) add('members', visible(member))
  else if (kind === 'cluster' || (['quota', 'certificate'].includes(kind) && subjects.length === 0)) add('members', t('Members'))
  return subjects
}

/** One entry of the problem list. Its accessible name is the problem's sentence, and its data attributes identify it for scripts. */
export function ProblemItem({ problem }: { problem: Problem }) {
  const { id, kind, severity, since, cause, remedy } = problem
  const heading = useId()
  const tone = severity === 'critical' ? 'bad' : 'warn'
  return (
    <li
      class={`problem ${tone}`}
      aria-labelledby={heading}
      data-problem={id}
      data-kind={kind}
      data-severity={severity}
      data-service={problem.service}
      data-node={problem.node}
      data-member={problem.member}
      data-dc={problem.dc}
    >
      <div class="problem-head">
        <span class="severity">
          <Badge tone={tone}>{severity === 'critical' ? t('Critical') : t('Warning')}</Badge>
        </span>
        <h3 id={heading}>{say(problem.problem)}</h3>
        <ProblemActions problem={problem} />
      </div>
      <dl>
        <dt>{problem.since_at_least ? t('At least since') : t('Since')}</dt>
        <dd data-field="since">{since ? <Since when={since} /> : t('Unknown')}</dd>
        {cause?.text && (
          <>
            <dt>{t('Cause')}</dt>
            <dd data-field="cause">{say(withShortReason(cause))}</dd>
          </>
        )}
        {remedy?.text && (
          <>
            <dt>{t('Next step')}</dt>
            <dd data-field="remedy">{withCommands(say(remedy))}</dd>
          </>
        )}
        <dt>{t('Details')}</dt>
        <dd data-field="links" class="subjects">
          {subjectsOf(problem).map(({ icon, name, href }) => (
            <a key={href} href={href}>
              <Icon name={icon} />
              {name}
            </a>
          ))}
        </dd>
      </dl>
    </li>
  )
}
