// The API fields that the dashboard uses. TestDashboardTypes compares them with the OpenAPI document.

/**
 * @typedef {object} Identity
 * @property {string} name
 * @property {string} role
 * @property {string[]} [hosts]
 * @property {number[]} [users]
 */

/**
 * @typedef {object} Server
 * @property {string} name
 * @property {string} address
 * @property {boolean} voter
 * @property {string} status
 */

/**
 * @typedef {object} Address
 * @property {string} address
 * @property {string} host
 * @property {boolean} leaving
 * @property {string} [route_error]
 */

/**
 * @typedef {object} Servers
 * @property {string} leader
 * @property {Server[]} servers
 */

/**
 * @typedef {object} Host
 * @property {string} name
 * @property {string} address
 * @property {string} status
 * @property {string} kernel
 * @property {string} agent
 * @property {number} cpus
 * @property {number} memory_bytes
 * @property {number} free_bytes
 * @property {number} load1
 * @property {number} migrations
 * @property {boolean} unschedulable
 * @property {Record<string, string>} [labels]
 */

/**
 * @typedef {object} HostLoad
 * @property {string} name
 * @property {number} cpus
 * @property {number} running
 * @property {number} waiting
 * @property {ProcessLoad[]} [processes]
 */

/**
 * @typedef {object} ProcessLoad
 * @property {number} pid
 * @property {number} running
 * @property {number} waiting
 */

/**
 * @typedef {object} Process
 * @property {number} pid
 * @property {number} ppid
 * @property {number} uid
 * @property {string} host
 * @property {string} command
 * @property {string} [workload]
 * @property {string} [group]
 * @property {number} threads
 * @property {number} sockets
 * @property {number} resident_bytes
 * @property {string} [migration]
 */

/**
 * @typedef {object} Finding
 * @property {string} code
 * @property {string} detail
 * @property {string} hint
 */

/**
 * @typedef {object} Candidate
 * @property {string} host
 * @property {boolean} chosen
 * @property {string} why
 */

/**
 * @typedef {object} DataPlace
 * @property {string} path
 * @property {string} class
 * @property {string} reason
 * @property {boolean} measured
 * @property {number} files
 * @property {number} bytes
 */

/**
 * @typedef {object} Check
 * @property {DataPlace[]} [storage]
 * @property {boolean} movable
 * @property {Finding[] | null} blockers
 * @property {Finding[] | null} warnings
 * @property {Process[] | null} [tree]
 * @property {Candidate[]} [placement]
 */

/**
 * @typedef {object} Options
 * @property {number} [max_downtime_ns]
 * @property {number} [bandwidth_bytes]
 * @property {string} [pids]
 * @property {string} [stdio]
 * @property {string} [carry_files]
 * @property {string} [mode]
 * @property {boolean} [auto_converge]
 * @property {number} [max_throttle]
 * @property {string[]} [accept]
 * @property {boolean} [allow_degraded]
 * @property {boolean} [drop_connections]
 * @property {boolean} [rehearse]
 * @property {string[]} [with_addresses]
 * @property {string[]} [workloads]
 * @property {boolean} [transfer_boot]
 * @property {string[]} [carry_directories]
 * @property {string[]} [leave_directories]
 * @property {boolean} [set_aside]
 */

/**
 * @typedef {object} Round
 * @property {number} n
 * @property {number} pages
 * @property {number} bytes
 * @property {number} ms
 * @property {boolean} [frozen]
 */

/**
 * @typedef {object} Progress
 * @property {number} round
 * @property {number} round_pages
 * @property {number} round_sent
 * @property {number} bytes
 * @property {number} wire_bytes
 * @property {number} rate_bytes
 * @property {number} dirty_rate_bytes
 * @property {number} estimate_ms
 * @property {number} [throttle]
 * @property {boolean} [post_copy]
 * @property {boolean} [disconnected]
 */

/**
 * @typedef {object} Terms
 * @property {string} [cause]
 * @property {Candidate[]} [placement]
 */

/**
 * @typedef {object} PassedOn
 * @property {string} host
 * @property {number} connections
 * @property {number} [streams]
 */

/**
 * @typedef {object} Report
 * @property {string} [advice]
 * @property {string} id
 * @property {number} pid
 * @property {number} [to_pid]
 * @property {string} [command]
 * @property {string} from
 * @property {string} to
 * @property {string} [by]
 * @property {string} created
 * @property {string} state
 * @property {boolean} settled
 * @property {boolean} [ended]
 * @property {boolean} [incomplete]
 * @property {string} reason
 * @property {string[]} [awaits]
 * @property {Finding[] | null} blockers
 * @property {Finding[] | null} warnings
 * @property {string[] | null} addresses
 * @property {Round[] | null} rounds
 * @property {number} downtime_ms
 * @property {number} total_ms
 * @property {number} bytes
 * @property {number} wire_bytes
 * @property {Record<string, number> | null} phases_ms
 * @property {Options} options
 * @property {Terms} [terms]
 * @property {Progress} [progress]
 * @property {PassedOn[]} [passed_on]
 */

/**
 * @typedef {object} Migrations
 * @property {Report[]} migrations
 * @property {string} [next]
 */

/**
 * @typedef {object} DrainedTree
 * @property {number} pid
 * @property {string} command
 * @property {string} state
 * @property {string} [migration]
 * @property {string} [to]
 * @property {string} [why]
 * @property {string} [workload]
 * @property {boolean} [restartable]
 * @property {boolean} [incomplete]
 */

/**
 * @typedef {object} Remaining
 * @property {number} processes
 * @property {number} connections
 * @property {number} streams
 * @property {string[]} [addresses]
 * @property {string} [error]
 * @property {Finding[]} [blockers]
 * @property {string[]} [restartable]
 */

/**
 * @typedef {object} Drain
 * @property {string} host
 * @property {string} by
 * @property {string} since
 * @property {string} state
 * @property {string} [waiting]
 * @property {DrainedTree[] | null} trees
 * @property {boolean} [safe_to_reboot]
 * @property {Remaining} [remaining]
 */

/**
 * @typedef {object} Balancing
 * @property {boolean} [on]
 * @property {number} cpu_threshold
 * @property {number} memory_threshold
 * @property {number} budget
 * @property {Options} [options]
 */

/**
 * @typedef {object} Shift
 * @property {string} host
 * @property {number} cpu_before
 * @property {number} cpu_after
 * @property {number} memory_before
 * @property {number} memory_after
 */

/**
 * @typedef {object} Proposal
 * @property {number} pid
 * @property {string} command
 * @property {Shift} from
 * @property {Shift} to
 * @property {number} copy_ms
 * @property {number} downtime_ms
 * @property {string} why
 * @property {string} [waits]
 */

/**
 * @typedef {object} HostNote
 * @property {string} host
 * @property {string} why
 */

/**
 * @typedef {object} Proposals
 * @property {Proposal[] | null} proposals
 * @property {HostNote[] | null} unhelped
 * @property {number} budget_left
 */

export {};
