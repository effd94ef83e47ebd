import { inspect } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { ExplainLink } from '../../parts/ExplainLink'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { AgentProblems, HostCard } from './HostCard'
import { CheckOutputs, HostInstances } from './HostInstances'

export function HostDetails({ name }: { name: string }) {
  const details = useLoad((signal) => inspect('host', { name }, signal), [name], { every: 2000 })
  return (
    <Page
      title={visible(name)}
      about={<a href={link('hosts')}>{t('All hosts')}</a>}
      command={ctl('node show', [name])}
      actions={<ExplainLink kind="node" name={name} />}
    >
      <Loaded from={details}>
        {(found) => (
          <>
            <Gaps of={found} />
            <HostCard host={found.host} />
            <AgentProblems host={found.host} />
            <CheckOutputs instances={found.instances} />
            <HostInstances host={found.host} instances={found.instances} />
          </>
        )}
      </Loaded>
    </Page>
  )
}
