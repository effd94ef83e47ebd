import type { DeadLetter } from '../../api/coordination'
import { ctl } from '../../lib/ctl'
import { number, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { closeDialog } from '../../lib/overlays'
import { type Key, keyBytes, visible } from '../../lib/text'
import { formatsOf, show } from '../../lib/value'
import { CopyCommand } from '../../parts/CopyCommand'
import { Dialog } from '../../parts/Dialog'
import { Facts } from '../../parts/Facts'
import { Notice } from '../../parts/Notice'

export function DeadLetterDetails({ queue, letter }: { queue: Key; letter: DeadLetter }) {
  const { value } = letter
  return (
    <Dialog title={t('Dead letter {id}', { id: letter.id })} kind="wide">
      <div class="stack">
        <Facts
          of={[
            [t('Added'), time(letter.put)],
            [t('Attempts'), number(letter.attempts)],
            [t('Size'), size(letter.size)],
          ]}
        />
        <h3>{t('Reason')}</h3>
        <pre class="code" tabIndex={0}>
          {visible(letter.reason, '\n\t') || t('(empty)')}
        </pre>
        <h3>{t('Value')}</h3>
        {value.length < letter.size && (
          <Notice>
            {t('Only the first {shown} of {size} are shown. Use muster ctl to see the whole value.', {
              shown: size(value.length),
              size: size(letter.size),
            })}
          </Notice>
        )}
        <pre class="code" tabIndex={0}>
          {show(value, formatsOf('', value)[0]) || t('(empty)')}
        </pre>
        <div class="buttons">
          <CopyCommand command={ctl('queue dead', [keyBytes(queue)], { limit: '0' })} />
          <button onClick={closeDialog}>{t('Close')}</button>
        </div>
      </div>
    </Dialog>
  )
}
