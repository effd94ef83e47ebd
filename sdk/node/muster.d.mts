export type Grant = {
    token: string;
    revision: number;
    lease: string;
    ttl: number;
};
export type Service = {
    instances: {
        endpoints?: {
            name?: string;
            addr: string;
            port: number;
        }[];
    }[];
};
export type RequestOptions = {
    body?: unknown;
    timeout?: number;
    signal?: AbortSignal;
};
export type Setting = {
    value: Buffer | undefined;
    stale: boolean;
};
export type Message = {
    seq: number;
    value: Buffer;
};
/** @typedef {{ token: string, revision: number, lease: string, ttl: number }} Grant */
/** @typedef {{ instances: { endpoints?: { name?: string, addr: string, port: number }[] }[] }} Service */
/** @typedef {{ body?: unknown, timeout?: number, signal?: AbortSignal }} RequestOptions */
/**
 * The state of a key. The value is undefined if the key does not exist, which is never stale.
 * @typedef {{ value: Buffer | undefined, stale: boolean }} Setting
 */
/**
 * A message of a topic. Its sequence number starts at 1.
 * @typedef {{ seq: number, value: Buffer }} Message
 */
/** A failed request. The status is 0 if there was no response. */
export declare class MusterError extends Error {
    status: number;
    transient: boolean;
    /** @param {number} status @param {string} message */
    constructor(status: number, message: string);
}
/** A message may have been published. Publishing it again may deliver it twice. */
export declare class UnknownOutcome extends MusterError {
    transient: boolean;
}
/** A lock or claim may now belong to another program. */
export declare class Lost extends Error {
}
/** A handler of work throws this if another attempt cannot help. The item becomes a dead letter at once. */
export declare class PermanentError extends Error {
    name: string;
}
/** The client was stopped while it waited. */
export declare class Stopped extends Error {
}
/** A lock or claim. Pass its token to resources that must reject earlier holders. */
export declare class Hold {
    #private;
    token: string;
    /** The token as a number. */
    revision: number;
    lease: string;
    ttl: number;
    /** Aborted when it is no longer safe to act. @type {AbortSignal} */
    signal: AbortSignal;
    /** @param {Grant} grant */
    constructor(grant: Grant);
    /** Reads the clock, because no timer fires while the program is busy or suspended. */
    held(): boolean;
    /** Throws Lost unless it is safe to act. Call it before each step of the work. */
    check(): void;
    /** @param {number} deadline */
    extend(deadline: number): void;
    end(): void;
}
/** A claimed item of a queue. It can be delivered more than once. */
export declare class Item extends Hold {
    id: string;
    attempt: number;
    value: Buffer<ArrayBuffer>;
    /** @param {Grant & { id: string, attempt: number, value?: string, value_base64?: string }} grant */
    constructor(grant: Grant & {
        id: string;
        attempt: number;
        value?: string;
        value_base64?: string;
    });
}
/** A client of a member or of this host's agent. */
export declare class Client {
    #private;
    url: string;
    keysUrl: string;
    /** Aborted by stop. @type {AbortSignal} */
    stopped: AbortSignal;
    /**
     * The options default to environment variables:
     *
     *     url      MUSTER            a member, or the agent's http-listen, which may be unix:PATH
     *     keysUrl  MUSTER_KEYS       the agent's etcd-listen; by default url, with port 2379 in place of 8521
     *     login    MUSTERCTL_USER    NAME:PASSWORD; programs with local roles need none
     *     ca       MUSTERCTL_CACERT  a PEM file; the option replaces the default CAs, and the variable adds to them
     *
     * Without a URL or login, the client uses the socket of this host's agent if its Unix user has a grant there, and
     * otherwise 127.0.0.1:2379. Once either has served the client, it never changes to the other.
     *
     * @param {{ url?: string, keysUrl?: string, login?: string, ca?: string }} options
     */
    constructor(options?: {
        url?: string;
        keysUrl?: string;
        login?: string;
        ca?: string;
    });
    /** Lets running handlers finish. Then work, subscribe and watch return, and other waits throw Stopped. */
    stop(): void;
    /** Calls stop on SIGINT or SIGTERM. A second signal ends the program. */
    stopOnSignal(): void;
    /**
     * Sends one request to any route of /v1/openapi.json. A body other than a Buffer is sent as JSON.
     * @param {string} method @param {string} path @param {RequestOptions} options
     */
    request(method: string, path: string, options?: RequestOptions): Promise<any>;
    /**
     * Returns HOST:PORT of each instance that gets traffic. During an outage, they may be outdated.
     * @param {string} service
     */
    lookup(service: string, port?: string): Promise<string[]>;
    /**
     * Keeps an instance registered until the returned function is called. It does not wait for an outage to end.
     * With check, the instance is out of lookups while nothing listens on the port.
     *
     * The returned function drains the instance, waits for drainDelay seconds and deregisters it, so close the server
     * afterwards. The default delay is the DNS TTL plus 1 s. A SIGTERM that has no listener does the same, and then
     * ends the program.
     * @param {string} service @param {string} instance @param {string} addr @param {number} port
     * @param {{ check?: boolean, drainDelay?: number | undefined, [field: string]: unknown }} fields
     * @returns {Promise<() => Promise<void>>}
     */
    register(service: string, instance: string, addr: string, port: number, fields?: {
        check?: boolean;
        drainDelay?: number | undefined;
        [field: string]: unknown;
    }): Promise<() => Promise<void>>;
    /**
     * Yields the key's state, and then the latest one after each change, through any outage.
     * @param {string} key @param {{ allowStale?: boolean | undefined }} options
     * @returns {AsyncGenerator<Setting, void>}
     */
    watch(key: string, options?: {
        allowStale?: boolean | undefined;
    }): AsyncGenerator<Setting, void>;
    /**
     * Calls apply with the key's value, and returns. Until stop, it then applies new and offered values, one at a time.
     * To reject a value, apply throws before it changes anything. For the first value, this call throws too.
     * @param {string} key @param {(value: Buffer) => unknown} apply may be async
     * @param {{ program?: string | undefined }} options
     */
    config(key: string, apply: (value: Buffer) => unknown, options?: {
        program?: string | undefined;
    }): Promise<void>;
    /**
     * Waits for a lock, and holds it while job runs. Throws Lost if it was lost meanwhile.
     * @template T
     * @param {string} name @param {(hold: Hold) => T | Promise<T>} job @param {{ ttl?: number | undefined }} options
     * @returns {Promise<T>}
     */
    lock<T>(name: string, job: (hold: Hold) => T | Promise<T>, options?: {
        ttl?: number | undefined;
    }): Promise<T>;
    /**
     * Adds one item to a queue, even if it must repeat the request, and returns its ID.
     *
     * The item can be claimed after delay seconds. Higher priorities, from -128 to 127, are delivered first. If an
     * item with the same dedupId was added in the last five minutes, put adds nothing and returns that item's ID.
     * @param {string} queue @param {string | Uint8Array} value
     * @param {{
     *   delay?: number | string | null, priority?: number | null, dedupId?: string | number | bigint | null
     * }} [options]
     * @returns {Promise<string>}
     */
    put(queue: string, value: string | Uint8Array, options?: {
        delay?: number | string | null;
        priority?: number | null;
        dedupId?: string | number | bigint | null;
    }): Promise<string>;
    /**
     * Calls handle for each item until stop is called. After an exception, the item is retried later.
     * After a PermanentError, it becomes a dead letter.
     * @param {string} queue @param {(item: Item) => unknown} handle @param {{ ttl?: number | undefined }} options
     */
    work(queue: string, handle: (item: Item) => unknown, options?: {
        ttl?: number | undefined;
    }): Promise<void>;
    /**
     * Publishes a message at most once, and returns its sequence number. Throws UnknownOutcome if in doubt.
     * The topic then keeps maxCount messages and maxBytes, and this message for maxAge seconds. 0 is no limit.
     * @param {string} topic @param {string | Uint8Array} value
     * @param {{ maxAge?: number | undefined, maxBytes?: number | undefined, maxCount?: number | undefined }} limits
     * @returns {Promise<number>}
     */
    publish(topic: string, value: string | Uint8Array, limits?: {
        maxAge?: number | undefined;
        maxBytes?: number | undefined;
        maxCount?: number | undefined;
    }): Promise<number>;
    /**
     * Calls handle for each new message, in order and through any outage, until stop is called.
     *
     * With oldest, it begins with the retained messages. With a cursor, it begins after the last message for which
     * handle returned, or else with the oldest. An exception from handle or onGap ends the call, and is recorded in
     * the cursor for `muster ctl doctor`. The call follows the cursor if that is moved.
     *
     * onGap gets the number of messages that were missed, or -1 if that is unknown. The default logs a warning.
     * @param {string} topic @param {(message: Message) => unknown} handle
     * @param {{ cursor?: string, oldest?: boolean, onGap?: (missed: number) => unknown }} options
     */
    subscribe(topic: string, handle: (message: Message) => unknown, options?: {
        cursor?: string;
        oldest?: boolean;
        onGap?: (missed: number) => unknown;
    }): Promise<void>;
    /**
     * Moves a cursor past message seq, unless it has passed it, and returns the number of its next message.
     * @param {string} topic @param {string} cursor @param {number} seq
     */
    skip(topic: string, cursor: string, seq: number): Promise<number>;
    /**
     * Moves a cursor to the message with the given number, or to the end. Returns the number of its next message.
     * @param {string} topic @param {string} cursor @param {number | 'end'} to
     */
    seek(topic: string, cursor: string, to: number | 'end'): Promise<number>;
}
