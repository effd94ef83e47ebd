import { adjust, type Params, route } from '../lib/route'
import { Icon, type IconName } from './Icon'

type Props = { param: string; label: string; icon?: IconName; alsoSets?: Params }

/** A field that edits a parameter of the URL. */
export function Search({ param, label, icon = 'search', alsoSets }: Props) {
  return (
    <div class="search">
      <Icon name={icon} />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        spellcheck={false}
        value={route.value.params[param] ?? ''}
        onInput={(event) => adjust({ ...alsoSets, [param]: event.currentTarget.value })}
      />
    </div>
  )
}
