import { limitedLogin, quorum, reachable } from '../api/connection'
import { expired } from '../api/http'
import { session } from '../api/session'
import { t } from '../lib/i18n'
import { link, route } from '../lib/route'
import { Notice } from '../parts/Notice'

/** Warns that the member cannot be reached or has no quorum, or that the login dates from such a time. */
export function Banner() {
  if (!reachable.value) {
    return (
      <div role="alert" class="banner" data-banner="unreachable">
        <Notice tone="bad">
          <strong>{t('The member cannot be reached.')}</strong>{' '}
          {t('Anything shown here may be out of date. The console keeps trying; you can also open the console of another member.')}
        </Notice>
      </div>
    )
  }
  if (!quorum.value) {
    return (
      <div role="alert" class="banner" data-banner="no-quorum">
        <Notice tone="bad">
          <p>
            <strong>{t('This member has no quorum.')}</strong>{' '}
            {session.value
              ? t('The console shows the last known state, and changes are not possible.')
              : t('You can still log in to see the last known state.')}{' '}
            {session.value && route.value.page !== 'overview' && <a href={link('overview')}>{t('See what to do')}</a>}
          </p>
        </Notice>
      </div>
    )
  }
  if (!limitedLogin.value) return null
  return (
    <div role="status" class="banner" data-banner="limited-login">
      <Notice tone="warn">
        <div class="row">
          {t('The member has a quorum again. Log in again to see everything and to make changes.')}
          <button onClick={() => (expired.value = true)}>{t('Log in again')}</button>
        </div>
      </Notice>
    </div>
  )
}
