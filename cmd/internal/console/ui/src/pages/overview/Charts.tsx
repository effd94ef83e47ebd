import { inspect } from '../../api/inspect'
import { number, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { Chart } from './Chart'

export function Charts() {
  const samples = useLoad((signal) => inspect('samples', {}, signal), [], { every: 2000 })
  return (
    <Loaded from={samples}>
      {(all) => (
        <section>
          <h2 class="caption">
            {t('Measured at {member} since {time}', { member: all.member, time: time(all.time[0] * 1000 || Date.now()) })}
          </h2>
          <div class="charts">
            <Chart title={t('Requests/s')} times={all.time} values={all.requests} format={number} />
            <Chart title={t('Writes/s')} times={all.time} values={all.writes} format={number} />
            <Chart title={t('Disk sync')} times={all.time} values={all.sync_ms} format={(n) => t('{n} ms', { n })} />
            <Chart title={t('Keys')} times={all.time} values={all.keys} format={number} />
            <Chart title={t('Data size')} times={all.time} values={all.used_bytes} format={size} />
            <Chart title={t('Watches')} times={all.time} values={all.watchers} format={number} />
          </div>
        </section>
      )}
    </Loaded>
  )
}
