package task

import "github.com/pagurus-project/pagurus/parasite"

func stackPointer(regs *parasite.Registers) uint64 { return regs.Rsp }
