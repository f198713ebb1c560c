// Package hooks tells webhooks and programs on hosts of migrations, while its server leads.
//
//	scheduler ──Begin, Call──► courier, one a migration ──► HTTP, or an agent's RunHook
//	log ──── it is over ─────►    │
//	 ▲                            │
//	 └──────── HookLog ◄──────────┘
//
// That a migration has hooks is in the replicated log before the first is called, so that whoever has heard of its beginning hears
// of its end, from whatever leader. What has come of a call is written after it: a call is made at least once, and under a new
// leader perhaps again. A courier takes one point after the other, and calls all hooks of a point at once.
//
// Address hooks follow service addresses instead of migrations; see [Router].
//
// All methods may be called from any goroutine. Keeper.mu and courier.mu are never held together.
package hooks
