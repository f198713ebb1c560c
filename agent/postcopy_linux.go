package agent

import (
	"context"
	"net"

	"github.com/pagurus-project/pagurus/migrate"
)

var (
	_ MemoryServer  = outgoingMigration{}
	_ MemoryFetcher = managedTarget{}
)

func (t targetEngine) FetchMemory(ctx context.Context, migration string, conn net.Conn) error {
	return t.host.FetchMemory(ctx, migration, conn)
}

func (t targetEngine) AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error) {
	return t.host.AwaitMemory(ctx, migration)
}

func (t targetEngine) AbandonMemory(migration string, why error) error {
	return t.host.AbandonMemory(migration, why)
}

func (t targetEngine) ForgetMemory(migration string) error { return t.host.ForgetMemory(migration) }
