// A real member that was started with --init.
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { bin, Cluster, freeAddress, until } from './cluster.js'

/**
 * Returns the cluster, the directory of its admin profile, a ctl that uses it, and addMember. The first argument of ctl may be an object
 * with variables.
 */
export async function startSecure() {
  const cluster = await Cluster.start({ size: 0 })
  const [address, peer, profile] = [await freeAddress(), await freeAddress(), join(cluster.directory(), 'admin')]
  const url = `https://${address}`
  const listen = [`--listen-client-urls=${url}`, `--listen-peer-urls=https://${peer}`, `--dns-listen=${await freeAddress()}`]
  const files = [`--data-dir=${cluster.directory()}`, `--admin-profile=${profile}`]
  const child = cluster.spawn('server', `--init=${address}`, '--name=m1', ...listen, ...files)
  cluster.members.push({ url, process: child })
  await until(() => {
    if (child.exitCode !== null) throw new Error(child.output)
    return child.output.includes('ready to serve client requests')
  })
  function ctl(...args) {
    const env = { MUSTERCTL_PROFILE: profile, ...(typeof args[0] === 'object' && args.shift()) }
    return promisify(execFile)(join(bin, 'muster'), ['ctl', '--command-timeout=60s', '--dial-timeout=60s', ...args], { env })
  }

  /** Starts a second member, and returns its process once it votes. */
  async function addMember() {
    const tokenFile = join(cluster.directory(), 'token')
    writeFileSync(tokenFile, (await ctl('token', 'create', '--for=member', '--name=m2')).stdout, { mode: 0o600 })
    const urls = [`--listen-client-urls=https://${await freeAddress()}`, `--listen-peer-urls=https://${await freeAddress()}`]
    const flags = [`--data-dir=${cluster.directory()}`, `--dns-listen=${await freeAddress()}`, `--enroll-file=${tokenFile}`]
    const second = cluster.spawn('server', '--name=m2', ...urls, ...flags)
    await until(async () => {
      if (second.exitCode !== null) throw new Error(second.output)
      return /started, m2, .*, false/.test((await ctl('member', 'list')).stdout)
    })
    return second
  }

  return { cluster, ctl, profile, addMember }
}
