import { logOut, session } from '../api/session'
import { t } from '../lib/i18n'
import { closeDialog } from '../lib/overlays'
import { Dialog } from '../parts/Dialog'
import { Preferences } from './Preferences'
import { Sidebar } from './Sidebar'

/** Holds what a narrow window has no room for: the pages, the preferences and the logout. */
export function Menu() {
  const user = session.value?.user
  return (
    <Dialog title={t('Menu')}>
      <div class="menu stack">
        <Sidebar onChoose={closeDialog} />
        <Preferences />
        <div class="buttons">
          {user && <button onClick={logOut}>{t('Log out {user}', { user })}</button>}
          <button onClick={closeDialog}>{t('Close')}</button>
        </div>
      </div>
    </Dialog>
  )
}
