import { logOut, session } from '../api/session'
import { paused } from '../lib/activity'
import { t } from '../lib/i18n'
import { openDialog } from '../lib/overlays'
import { Icon } from '../parts/Icon'
import { Brand } from './Brand'
import { Help } from './Help'
import { Menu } from './Menu'
import { Palette } from './Palette'
import { Preferences } from './Preferences'

export function Topbar() {
  const user = session.value?.user
  return (
    <header class="topbar row">
      <Brand />
      <button class="jump" onClick={() => openDialog(<Palette />)}>
        <Icon name="search" />
        <span>{t('Search or jump to…')}</span>
        <kbd>Ctrl K</kbd>
      </button>
      <button class="quiet" onClick={() => (paused.value = !paused.value)}>
        <Icon name={paused.value ? 'play' : 'pause'} />
        <span>{paused.value ? t('Resume updates') : t('Pause updates')}</span>
      </button>
      <Preferences />
      <button class="quiet" aria-label={t('Keyboard shortcuts')} onClick={() => openDialog(<Help />)}>
        <Icon name="keyboard" />
      </button>
      {user && (
        <button class="log-out" onClick={logOut}>
          <Icon name="access" />
          {t('Log out {user}', { user })}
        </button>
      )}
      <button class="open-menu" aria-haspopup="dialog" onClick={() => openDialog(<Menu />)}>
        <Icon name="menu" />
        {t('Menu')}
      </button>
    </header>
  )
}
