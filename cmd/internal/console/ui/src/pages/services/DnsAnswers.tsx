import { hasStatus } from '../../api/http'
import { inspect } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Empty } from '../../parts/Empty'
import { Loaded } from '../../parts/Loaded'

/** DNS can't be asked for a revision, so it is asked again when the number of serving instances has changed. */
export function DnsAnswers({ service, serving }: { service: string; serving: number }) {
  const dns = useLoad((signal) => inspect('dns', { service }, signal), [service, serving], { keep: true })
  return (
    <Card title={t('DNS answers as served')} actions={<code class="muted">{dns.data?.server}</code>}>
      {hasStatus(dns.error, 404) ? (
        <Empty icon="info">{dns.error!.message}</Empty>
      ) : (
        <Loaded from={dns}>
          {({ answers, filtered }) => (
            <div class="padded">
              <pre class="code dns" tabIndex={0}>
                {answers.map(({ name, type, rcode, truncated, records, additional }) => (
                  <div>
                    <div class="muted">
                      ;; {visible(name)} {type}: {rcode} {truncated && t('(truncated)')}
                      {records.length === 0 && t('(no records)')}
                    </div>
                    {visible([...records, ...additional].join('\n'), '\n\t')}
                  </div>
                ))}
              </pre>
              {filtered && <p class="muted">{t('Records that your roles do not allow you to read are omitted.')}</p>}
            </div>
          )}
        </Loaded>
      )}
    </Card>
  )
}
