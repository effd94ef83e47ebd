// Takes a picture of each page, into bin/console-pictures.
import { join } from 'node:path'
import { bin, Cluster, until } from './support/cluster.js'
import { fillShop } from './support/shop.js'
import { browser, Tab } from './support/tab.js'
import { tour } from './support/tour.js'

const folder = join(bin, 'console-pictures')
const looks = {
  light: {},
  'dark-zh': { locale: 'zh-CN', colorScheme: 'dark' },
  dark: { colorScheme: 'dark' },
  'light-zh': { locale: 'zh-CN' },
  'phone-dark-zh': { locale: 'zh-CN', colorScheme: 'dark', viewport: { width: 375, height: 800 } },
  phone: { viewport: { width: 375, height: 800 } },
}

// The arguments, if any, select some of the looks.
const chosen = Object.entries(looks).filter(([look]) => process.argv.length === 2 || process.argv.includes(look))

const cluster = await Cluster.start({ size: 3 })
await fillShop(cluster, true)
cluster.ctlInBackground('watch', '--prefix', '/gateway/')

// Some load for the charts and for top.
const load = setInterval(() => {
  if (Math.random() < 0.4) void cluster.put('/gateway/stats/requests', String(Date.now()))
  else void cluster.get('/shop/flags/new-search')
}, 200)

async function shoot(tab, look, name) {
  if (name === 'top') await tab.sees('/shop/flags')
  await tab.page.screenshot({ path: join(folder, look, `${name}.png`), fullPage: !name.startsWith('dialog') })
}

for (const [look, options] of chosen) {
  await until(async () => (await cluster.call('/v1/inspect/samples')).time.length > 5)
  const tab = await Tab.open(cluster, options)
  await shoot(tab, look, 'login')
  await tab.logIn('root')
  await tour(tab, (name) => shoot(tab, look, name))
  await tab.close()
}
clearInterval(load)

for (const member of cluster.members.slice(1)) member.process.kill('SIGKILL')
for (const [look, options] of chosen) {
  const tab = await Tab.open(cluster, options)
  await tab.sees('This member has no quorum.')
  await shoot(tab, look, 'login-no-quorum')
  await tab.logIn('root')
  await tab.sees('No answer')
  await tab.settled()
  await shoot(tab, look, 'overview-no-quorum')
  await tab.close()
}

await browser.close()
cluster.stop()
console.log(`the pictures are in ${folder}`)
