import { releaseHolder } from '../../api/coordination'
import type { Place } from '../../api/inspect'
import { session } from '../../api/session'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { type Key, keyFromBase64 } from '../../lib/text'
import { writer } from '../../lib/writer'
import { Confirm } from '../../parts/Confirm'
import { Facts } from '../../parts/Facts'
import { Notice } from '../../parts/Notice'
import { ReservedWarning } from '../../parts/ReservedWarning'
import { candidateValue } from './candidateValue'

/** Returns a command that deletes the key only if it was created at the token's revision. */
function guardedDelete(key: Key, token: number) {
  const quoted = `"${key.replaceAll('"', '\\x22').replaceAll("'", '\\x27')}"`
  const command = `printf '%s\\n' 'create(${quoted}) = "${token}"' '' 'del -- ${quoted}' '' '' | ${ctl('txn')}`
  if (!session.value?.user) return command
  // The transaction occupies the standard input, so ctl cannot ask for the password itself.
  return `(printf 'Password: ' >&2; IFS= read -rs ETCDCTL_PASSWORD; export ETCDCTL_PASSWORD; ${command})`
}

/** Takes a lock or a leadership away from the holder that the user saw. */
export function Release({ name, holder, election }: { name: Key; holder: Place; election: boolean }) {
  const key = keyFromBase64(holder.key)

  async function action() {
    if (!(await releaseHolder(holder))) throw new Error(t('Nothing was changed: this holder has already left. Cancel and look again.'))
  }

  return (
    <Confirm
      title={election ? t('End the leadership of {name}', { name }) : t('Release {name}', { name })}
      verb={election ? t('End leadership') : t('Release lock')}
      danger
      command={guardedDelete(key, holder.token)}
      action={action}
    >
      <Facts
        of={[
          [t('Value'), election && candidateValue(holder)],
          [t('Client'), writer(holder.by)],
          [t('Lease'), <code key="lease">{holder.lease}</code>],
          [t('Fencing token'), holder.token],
        ]}
      />
      <Notice tone="warn">
        {election
          ? t(
              'The leader may still be working. The next candidate takes over at once, so both may act as the leader. Stop the leader first if you can.',
            )
          : t(
              'The holder may still be working. The next waiter gets the lock at once, so both may run at the same time. Stop the holder first if you can.',
            )}
      </Notice>
      <ReservedWarning keys={[key]} />
    </Confirm>
  )
}
