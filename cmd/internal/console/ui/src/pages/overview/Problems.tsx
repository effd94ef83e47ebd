import type { ProblemKind } from '../../api/inspect'
import { time } from '../../lib/format'
import { say, t } from '../../lib/i18n'
import { adjust, route } from '../../lib/route'
import { useCursor } from '../../lib/useCursor'
import { Failure } from '../../parts/Failure'
import { Gaps } from '../../parts/Gaps'
import { Icon } from '../../parts/Icon'
import { Notice } from '../../parts/Notice'
import { Pager } from '../../parts/Pager'
import { withCommands } from '../../parts/WithCommands'
import { ProblemItem } from './ProblemItem'
import { RecentIncidents } from './RecentIncidents'
import { useProblems } from './useProblems'

const kindNames = (): Record<ProblemKind, string> => ({
  service_down: t('Services that are down'),
  service_degraded: t('Degraded services'),
  service_vanished: t('Vanished services'),
  service_failed_over: t('Services that failed over'),
  host_lost: t('Lost hosts'),
  agent_stuck: t('Stuck agents'),
  link_stale: t('Stale links'),
  dead_letters: t('Dead letters'),
  subscriber_failing: t('Failing subscribers'),
  config_stuck: t('Stuck readers'),
  config_deleted: t('Deleted settings'),
  config_rejected: t('Rejected settings'),
  config_abandoned: t('Abandoned rollouts'),
  quota: t('Quota'),
  cluster: t('Cluster'),
  certificate: t('Certificates'),
  backup_late: t('Late backups'),
  backup_unverified: t('Unverified backups'),
})

type Verdict = { state: 'loading' | 'unknown' | 'problems' | 'well'; tone: 'plain' | 'good' | 'warn' | 'bad'; headline: string }

const hiddenText = (n: number) =>
  t('Critical problems that your roles do not let you see: {n}. Ask an administrator to look at them.', { n })

/** Decides the headline. It says that all is well only for a current, complete and unfiltered answer. */
function judge({ load: { data, error }, outdated, stale }: ReturnType<typeof useProblems>): Verdict {
  const unknown = { state: 'unknown', tone: 'plain' } as const
  if (!data && !error) return { state: 'loading', tone: 'plain', headline: t('Looking for problems…') }
  if (!data) return { ...unknown, headline: t('The present state is unknown.') }
  if (outdated) {
    return { ...unknown, headline: t('The present state is unknown. The last answer is from {time}.', { time: time(data.received) }) }
  }
  if (data.count > 0) {
    const tone = data.hidden_critical || data.problems.some(({ severity }) => severity === 'critical') ? 'bad' : 'warn'
    return { state: 'problems', tone, headline: data.kind ? t('Problems of this kind: {n}.', { n: data.count }) : say(data.summary) }
  }
  if (data.hidden_critical) return { state: 'problems', tone: 'bad', headline: hiddenText(data.hidden_critical) }
  if (stale || data.missing?.length) return { ...unknown, headline: t('No problem was found, but the check was incomplete.') }
  if (data.restricted) return { ...unknown, headline: t('No problem was found in what your roles allow you to read.') }
  if (data.kind) return { ...unknown, headline: t('Problems of this kind: {n}.', { n: 0 }) }
  return { state: 'well', tone: 'good', headline: say(data.summary) }
}

/** Lists what is broken, most severe first. */
export function Problems() {
  const names = kindNames()
  const wanted = route.value.params.kind ?? ''
  const kind = Object.hasOwn(names, wanted) ? wanted : ''
  const cursor = useCursor<string>([kind])
  const problems = useProblems(kind, cursor.at)
  const { data, error, busy } = problems.load
  const { state, tone, headline } = judge(problems)
  return (
    <section class={`card problems ${tone}`} aria-label={t('Problems')} aria-busy={busy} data-problems={state}>
      <div class="verdict">
        <h2 aria-live="polite">
          <Icon name={state === 'well' ? 'check' : state === 'problems' ? 'alert' : 'info'} />
          {headline}
        </h2>
        <RecentIncidents />
        {(kind || cursor.at || data?.next) && (
          <select aria-label={t('Kind')} value={kind} onChange={(event) => adjust({ kind: event.currentTarget.value })}>
            <option value="">{t('All problems')}</option>
            {Object.entries(names).map(([value, name]) => (
              <option key={value} value={value}>
                {name}
              </option>
            ))}
          </select>
        )}
      </div>
      <Failure error={error} />
      {data && (
        <>
          {data.problems.length > 0 && (
            <ol>
              {data.problems.map((problem) => (
                <ProblemItem key={problem.id} problem={problem} />
              ))}
            </ol>
          )}
          {data.hidden_critical ? (
            <div class="failure">
              <Notice tone="warn">
                {data.count > 0 ? hiddenText(data.hidden_critical) : t('No problem was found in what your roles allow you to read.')}
              </Notice>
            </div>
          ) : null}
          <Gaps of={data} />
          {data.advice?.map(({ problem, remedy }) => (
            <div key={problem.text} class="failure" data-advice={problem.kind}>
              <Notice>
                {say(problem)} {withCommands(say(remedy))}
              </Notice>
            </div>
          ))}
          <Pager {...cursor.steps(data.next)}>{t('{n} in all', { n: data.count })}</Pager>
        </>
      )}
    </section>
  )
}
