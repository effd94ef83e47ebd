import { inspect, type Member } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Page } from '../../parts/Page'
import { MemberCard } from './MemberCard'

function quorum(members: Member[]) {
  const voters = members.filter((member) => !member.learner)
  const counts = { up: voters.filter((member) => member.reachable).length, all: voters.length, need: Math.floor(voters.length / 2) + 1 }
  return t('Voting members that answer: {up} of {all}. Writes need {need}.', counts)
}

export function Members() {
  const cluster = useLoad((signal) => inspect('overview', {}, signal), [], { every: 2000 })
  return (
    <Page title={t('Members')} about={t('The servers that replicate the data.')} command={ctl('member list')}>
      <Loaded from={cluster}>
        {(cluster) => (
          <>
            <Notice>{quorum(cluster.members)}</Notice>
            <Gaps of={cluster} />
            <div class="members">
              {cluster.members.map((member) => (
                <MemberCard key={member.id} member={member} own={member.name === cluster.member} />
              ))}
            </div>
          </>
        )}
      </Loaded>
    </Page>
  )
}
