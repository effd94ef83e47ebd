import type { FunctionComponent } from 'preact'
import { t } from '../lib/i18n'
import { Access } from '../pages/access/Access'
import { Elections } from '../pages/coordination/Elections'
import { Locks } from '../pages/coordination/Locks'
import { Queues } from '../pages/coordination/Queues'
import { Topics } from '../pages/coordination/Topics'
import { Explain } from '../pages/explain/Explain'
import { History } from '../pages/history/History'
import { Hosts } from '../pages/hosts/Hosts'
import { Keys } from '../pages/keys/Keys'
import { Leases } from '../pages/leases/Leases'
import { Live } from '../pages/live/Live'
import { Members } from '../pages/members/Members'
import { Overview } from '../pages/overview/Overview'
import { Services } from '../pages/services/Services'
import { Top } from '../pages/top/Top'
import type { IconName } from '../parts/Icon'

/** A page's name is its place in the URL and its icon. Pressing g and its key goes there. */
type Entry = { name: IconName; title: string; key: string; View: FunctionComponent }

export const groups = (): { title: string; pages: Entry[] }[] => [
  {
    title: t('Cluster'),
    pages: [
      { name: 'overview', title: t('Overview'), key: 'o', View: Overview },
      { name: 'members', title: t('Members'), key: 'm', View: Members },
      { name: 'access', title: t('Users and roles'), key: 'u', View: Access },
    ],
  },
  {
    title: t('Data'),
    pages: [
      { name: 'services', title: t('Services'), key: 's', View: Services },
      { name: 'hosts', title: t('Hosts'), key: 'h', View: Hosts },
      { name: 'keys', title: t('Keys'), key: 'k', View: Keys },
      { name: 'leases', title: t('Leases'), key: 'a', View: Leases },
    ],
  },
  {
    title: t('Coordination'),
    pages: [
      { name: 'locks', title: t('Locks'), key: 'l', View: Locks },
      { name: 'elections', title: t('Elections'), key: 'e', View: Elections },
      { name: 'queues', title: t('Queues'), key: 'q', View: Queues },
      { name: 'topics', title: t('Topics'), key: 'i', View: Topics },
    ],
  },
  {
    title: t('Investigate'),
    pages: [
      { name: 'history', title: t('History'), key: 'y', View: History },
      { name: 'live', title: t('Live changes'), key: 'c', View: Live },
      { name: 'explain', title: t('Explain'), key: 'x', View: Explain },
      { name: 'top', title: t('Top'), key: 't', View: Top },
    ],
  },
]

export const pages = () => groups().flatMap((group) => group.pages)
