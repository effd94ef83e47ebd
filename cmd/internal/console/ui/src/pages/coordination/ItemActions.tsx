import { changeItem, prefixOf } from '../../api/coordination'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { shortValue } from '../../lib/shorten'
import { type Bytes, type Key, keyBytes, visible } from '../../lib/text'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'
import { Facts } from '../../parts/Facts'

type Item = { queue: Key; id: string; value: Bytes }

function ItemFacts({ id, value }: Item) {
  return (
    <Facts
      of={[
        [t('Item'), <code key="id">{visible(id)}</code>],
        [t('Value'), <code key="value">{shortValue(value) || t('(empty)')}</code>],
      ]}
    />
  )
}

/** Offers to delete an item that no consumer holds. */
export function CancelAction(item: Item) {
  const { queue, id } = item

  async function cancel() {
    if (!(await changeItem(queue, id, 'cancel'))) throw new Error(t('Nothing was changed: this item is no longer in the queue.'))
  }

  const dialog = (
    <Confirm
      title={t('Cancel an item of {queue}', { queue })}
      verb={t('Cancel item')}
      dismiss={t('Keep item')}
      danger
      command={ctl('queue cancel', [keyBytes(queue), id])}
      action={cancel}
    >
      <ItemFacts {...item} />
      <p>{t('The item is deleted, and no consumer will get it.')}</p>
    </Confirm>
  )
  return (
    <Action writes={{ prefix: prefixOf(queue), reads: true }} opens={dialog}>
      {t('Cancel item')}
    </Action>
  )
}

/** Offers to end an item's delay. */
export function ExpediteAction(item: Item) {
  const { queue, id } = item

  async function expedite() {
    if (!(await changeItem(queue, id, 'expedite'))) throw new Error(t('Nothing was changed: this item is no longer delayed.'))
  }

  const dialog = (
    <Confirm
      title={t('Make an item of {queue} due now', { queue })}
      verb={t('Make due')}
      command={ctl('queue expedite', [keyBytes(queue), id])}
      action={expedite}
    >
      <ItemFacts {...item} />
      <p>{t('The item becomes ready without waiting for the rest of its delay. It keeps its attempts.')}</p>
    </Confirm>
  )
  return (
    <Action writes={{ prefix: prefixOf(queue), reads: true }} opens={dialog}>
      {t('Make due')}
    </Action>
  )
}
