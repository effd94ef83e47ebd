import { adjust, route } from '../lib/route'
import { Icon, type IconName } from './Icon'

/** A field that edits a parameter of the URL. */
export function Search({ param, label, icon = 'search' }: { param: string; label: string; icon?: IconName }) {
  return (
    <div class="search">
      <Icon name={icon} />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        spellcheck={false}
        value={route.value.params[param] ?? ''}
        onInput={(event) => adjust({ [param]: event.currentTarget.value })}
      />
    </div>
  )
}
