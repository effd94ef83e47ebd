import { useSignal } from '@preact/signals'
import { useLayoutEffect, useRef } from 'preact/hooks'
import { logIn, session } from '../api/session'
import { t } from '../lib/i18n'
import { useSubmit } from '../lib/useSubmit'
import { Failure } from '../parts/Failure'
import { Field } from '../parts/Field'

export function LoginForm() {
  const name = useSignal(session.value?.user ?? '')
  const password = useSignal('')
  const form = useRef<HTMLFormElement>(null)
  const { submit, busy, error } = useSubmit(() => logIn(name.value, password.value))
  useLayoutEffect(() => form.current!.querySelector('input')!.focus(), [])
  return (
    <form ref={form} class="stack" onSubmit={submit}>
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
