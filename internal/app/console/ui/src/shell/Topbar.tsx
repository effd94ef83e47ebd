import { logOut, session } from '../api/session'
import { paused } from '../lib/activity'
import { t } from '../lib/i18n'
import { openDialog } from '../lib/overlays'
import { Icon } from '../parts/Icon'
import { Help } from './Help'
import { Palette } from './Palette'
import { Preferences } from './Preferences'

export function Topbar() {
  const user = session.value?.user
  return (
    <header class="topbar row">
      <button class="jump" onClick={() => openDialog(<Palette />)}>
        <Icon name="search" />
        {t('Search or jump to…')}
        <kbd>Ctrl K</kbd>
      </button>
      <button class="quiet" onClick={() => (paused.value = !paused.value)}>
        <Icon name={paused.value ? 'play' : 'pause'} />
        {paused.value ? t('Resume updates') : t('Pause updates')}
      </button>
      <Preferences />
      <button class="quiet" aria-label={t('Keyboard shortcuts')} onClick={() => openDialog(<Help />)}>
        <Icon name="keyboard" />
      </button>
      {user && (
        <button onClick={logOut}>
          <Icon name="access" />
          {t('Log out {user}', { user })}
        </button>
      )}
    </header>
  )
}
