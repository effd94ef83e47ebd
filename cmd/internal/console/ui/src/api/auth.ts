// Users and roles, through etcd's API as JSON.
import { t } from '../lib/i18n'
import { quorum } from './connection'
import { call, Refusal } from './http'
import { session } from './session'
import { write } from './write'

export type Permission = { permType?: 'READ' | 'WRITE' | 'READWRITE'; key: string; range_end?: string }

async function ask<T>(path: string, body: object, signal?: AbortSignal) {
  // Without a quorum, the member would make the request wait until it times out.
  if (!quorum.value) throw new Refusal(t('Users and roles cannot be read while the member has no quorum.'), 503)
  return call<Partial<T>>('POST', `/v3/auth/${path}`, body, signal)
}

export const changeAccess = (path: string, body: object) => write('POST', `/v3/auth/${path}`, body)

/** Returns the name for a new user or role, without the spaces around it. */
export function newName(typed: string) {
  if (!typed.trim()) throw new Error(t('Enter a name.'))
  return typed.trim()
}

/** Users other than root and auditors see only themselves and their own roles. */
export async function listUsersAndRoles(signal: AbortSignal) {
  const { root, auditor, user } = session.value!
  if (!root && !auditor) return { users: [user], roles: await rolesOf(user, signal) }
  const [{ users = [] }, { roles = [] }] = await Promise.all([
    ask<{ users: string[] }>('user/list', {}, signal),
    ask<{ roles: string[] }>('role/list', {}, signal),
  ])
  return { users, roles }
}

export const rolesOf = async (name: string, signal: AbortSignal) =>
  (await ask<{ roles: string[] }>('user/get', { name }, signal)).roles ?? []

export const permissionsOf = async (role: string, signal?: AbortSignal) =>
  (await ask<{ perm: Permission[] }>('role/get', { role }, signal)).perm ?? []
