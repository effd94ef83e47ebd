import { useEffect, useState } from 'preact/hooks'
import { expired } from '../api/http'
import { logInByUrl } from '../api/loginUrl'
import { identify, session } from '../api/session'
import { t } from '../lib/i18n'
import { loginCode } from '../lib/route'
import { Failure } from '../parts/Failure'
import { Banner } from './Banner'
import { Brand } from './Brand'
import { LoginForm } from './LoginForm'
import { Preferences } from './Preferences'
import { Shell } from './Shell'
import { useHeartbeat } from './useHeartbeat'

/** Finds out who the user is, and asks for a login if the member wants one. */
export function App() {
  const [error, setError] = useState<Error>()
  const code = loginCode.value
  useHeartbeat()
  useEffect(() => {
    if (code) void logInByUrl(code)
  }, [code])
  useEffect(() => {
    if (code || expired.value) return
    const timer = setTimeout(() => identify().catch(setError), error ? 2000 : 0)
    return () => clearTimeout(timer)
  }, [error, code])

  if (session.value) return <Shell />
  if (code || !error) return null
  return (
    <main class="login stack">
      <Brand />
      <Banner />
      <div class="card stack">
        <h1>{expired.value ? t('Log in') : t('Waiting for the member')}</h1>
        {expired.value ? <LoginForm /> : <Failure error={error} />}
      </div>
      <Preferences />
    </main>
  )
}
