import { t } from '../lib/i18n'
import type { Share } from '../lib/permissions'
import { Empty } from './Empty'
import type { IconName } from './Icon'

type Props = {
  /** A search, a filter or the pager has narrowed the list. */
  filtered?: boolean
  /** How many of the possible entries the user may read. */
  sees?: Share
  icon?: IconName
  example?: string
  /** The sentence which says that nothing exists. */
  children: string
}

/** Says why a list is empty: nothing may be read, nothing matches, or nothing exists. */
export function NoEntries({ filtered, sees = 'all', ...nothingExists }: Props) {
  if (sees === 'none') return <Empty icon="access">{t('Your roles do not allow reading anything here.')}</Empty>
  if (filtered) return <Empty>{sees === 'all' ? t('Nothing matches.') : t('Nothing that you may read matches.')}</Empty>
  return sees === 'all' ? <Empty {...nothingExists} /> : <Empty icon="access">{t('There is nothing here that you may read.')}</Empty>
}
