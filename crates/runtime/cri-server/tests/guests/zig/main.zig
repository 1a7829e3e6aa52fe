//! Zig counterpart of ../go/main.go. Grows its heap directly with `memory.grow`.
const std = @import("std");
const wasi = std.os.wasi;

fn say(text: []const u8) void {
    var written: usize = 0;
    const parts = [_]std.posix.iovec_const{.{ .base = text.ptr, .len = text.len }};
    _ = wasi.fd_write(1, &parts, parts.len, &written);
}

pub fn main() !void {
    const allocator = std.heap.wasm_allocator;
    var held: [64][]u8 = undefined;
    for (&held, 0..) |*part, number| {
        part.* = try allocator.alloc(u8, 256 << 10);
        @memset(part.*, @intCast(number));
        var now: wasi.timestamp_t = 0;
        if (wasi.clock_time_get(.REALTIME, 1, &now) != .SUCCESS) return error.Clock;
    }
    for (held, 0..) |part, number| {
        for (part) |byte| if (byte != number) return error.HeapChanged;
    }
    say("heap ok\n");
}
