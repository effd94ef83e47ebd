import type { Member } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { Badge } from '../../parts/Badge'

export function MemberRole({ member }: { member: Member }) {
  if (!member.reachable) return <Badge tone="bad">{t('No answer')}</Badge>
  if (member.leader) return <Badge tone="info">{t('Leader')}</Badge>
  return member.learner ? <Badge tone="warn">{t('Learner')}</Badge> : <Badge tone="good">{t('Follower')}</Badge>
}
