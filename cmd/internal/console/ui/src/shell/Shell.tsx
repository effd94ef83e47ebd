import { useLayoutEffect, useRef } from 'preact/hooks'
import { limitedLogin, quorum, reachable } from '../api/connection'
import { expired } from '../api/http'
import { logOut, readOnly, session } from '../api/session'
import { paused } from '../lib/activity'
import { t } from '../lib/i18n'
import { dialog, toast } from '../lib/overlays'
import { route } from '../lib/route'
import { Dialog } from '../parts/Dialog'
import { Notice } from '../parts/Notice'
import { Banner } from './Banner'
import { LoginForm } from './LoginForm'
import { NotFound } from './NotFound'
import { pages } from './pages'
import { Sidebar } from './Sidebar'
import { Topbar } from './Topbar'
import { useShortcuts } from './useShortcuts'

export function Shell() {
  const main = useRef<HTMLElement>(null)
  const { page, params } = route.value
  const View = pages().find(({ name }) => name === page)?.View ?? NotFound
  const { user } = session.value!
  useShortcuts()
  useLayoutEffect(() => {
    main.current!.focus()
    scrollTo(0, 0)
  }, [page, params.service, params.host, user])

  return (
    <div class="shell">
      <button class="skip" onClick={() => main.current!.focus()}>
        {t('Skip to content')}
      </button>
      <Sidebar />
      <Topbar />
      <main ref={main} class="stack" tabIndex={-1}>
        <Banner />
        {readOnly.value && !limitedLogin.value && <Notice>{readOnly.value}</Notice>}
        {paused.value && <Notice tone="warn">{t('Updates are paused: this page may be out of date.')}</Notice>}
        <View key={user} />
      </main>
      {dialog.value}
      {/* The page stays in place below this dialog, so that an unsaved edit survives the end of a login. */}
      {expired.value && (
        <Dialog title={t('Log in to continue.')} onClose={logOut}>
          <div class="stack">
            {(!reachable.value || !quorum.value) && <Banner />}
            <LoginForm />
          </div>
        </Dialog>
      )}
      <div class="toast" role="status">
        {toast.value && <p>{toast.value}</p>}
      </div>
    </div>
  )
}
