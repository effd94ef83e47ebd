import { urlFailure } from '../api/loginUrl'
import { byUrl } from '../api/token'
import { t } from '../lib/i18n'
import { Notice } from '../parts/Notice'
import { withCommands } from '../parts/WithCommands'

function advice() {
  const failure = urlFailure.value
  if (failure === 'spent') return t('This login URL has expired or was already used. Run `muster ctl console` again.')
  if (failure) return `${t('The login URL could not be used. Run `muster ctl console` again.')} ${failure.message}`
  return byUrl.value ? t('Your login has ended. Run `muster ctl console` again, and open the URL in this tab.') : ''
}

/** Says how to log in without a password, and why an earlier login of that kind no longer works. */
export function LoginUrlNotice() {
  const text = advice()
  if (!text) return <p class="muted">{withCommands(t('To log in without a password, run `muster ctl console` and open the URL.'))}</p>
  return (
    <div role="alert">
      <Notice tone="warn">{withCommands(text)}</Notice>
    </div>
  )
}
