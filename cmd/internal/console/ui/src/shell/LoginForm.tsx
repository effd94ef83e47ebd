import { useSignal } from '@preact/signals'
import { useLayoutEffect, useRef } from 'preact/hooks'
import { urlFailure } from '../api/loginUrl'
import { logIn, session } from '../api/session'
import { byUrl } from '../api/token'
import { t } from '../lib/i18n'
import { useSubmit } from '../lib/useSubmit'
import { Failure } from '../parts/Failure'
import { Field } from '../parts/Field'
import { LoginUrlNotice } from './LoginUrlNotice'

export function LoginForm() {
  const name = useSignal(byUrl.value ? '' : (session.value?.user ?? ''))
  const password = useSignal('')
  const form = useRef<HTMLFormElement>(null)
  const { submit, busy, error } = useSubmit(async () => {
    await logIn(name.value, password.value)
    urlFailure.value = undefined
  })
  useLayoutEffect(() => form.current!.querySelector('input')!.focus(), [])
  return (
    <form ref={form} class="stack" onSubmit={submit}>
      <LoginUrlNotice />
      <Field label={t('User name')} value={name} autocomplete="username" />
      <Field label={t('Password')} value={password} type="password" autocomplete="current-password" />
      <Failure error={error} />
      <button class="primary" aria-disabled={busy}>
        {t('Log in')}
      </button>
      <p class="muted">{t('Your login stays in this tab until you log out or close the tab.')}</p>
    </form>
  )
}
