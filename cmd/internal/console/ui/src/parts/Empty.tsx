import { runnable } from '../lib/ctl'
import { Icon, type IconName } from './Icon'

/** Stands where there is nothing to list. The example is a command that makes the first entry. */
export function Empty({ icon = 'search', example, children }: { icon?: IconName; example?: string; children: string }) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <p>{children}</p>
      {example && <code>{runnable(example)}</code>}
    </div>
  )
}
