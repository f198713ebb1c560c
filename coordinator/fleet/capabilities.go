package fleet

import (
	"context"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// CapabilitiesOf are those of one host; nil if it does not answer, or its agent is of a release that does not tell.
func (f *Fleet) CapabilitiesOf(ctx context.Context, host string) (c *migrate.Capabilities) {
	f.ask(ctx, f.agents(func(name string) bool { return name == host }), listPatience, func(ctx context.Context, _ int, agent migratev1.AgentClient) error {
		d, err := agent.Describe(ctx, &migratev1.DescribeRequest{Capabilities: true})
		c = scheduler.Capabilities(d.GetCapabilities())
		return err
	})
	return c
}
