// Takes the place of NIXL's header of this name, which would need the version of Abseil that NIXL was built with.
// NIXL's other headers log through it; their messages are dropped.
#pragma once

#include <ostream>

inline std::ostream &weft_nixl_no_log() {
    static thread_local std::ostream none(nullptr);
    return none;
}

#define NIXL_FATAL weft_nixl_no_log()
#define NIXL_ERROR weft_nixl_no_log()
#define NIXL_WARN weft_nixl_no_log()
#define NIXL_INFO weft_nixl_no_log()
#define NIXL_DEBUG weft_nixl_no_log()
#define NIXL_TRACE weft_nixl_no_log()
#define NIXL_ASSERT(condition) weft_nixl_no_log()
#define NIXL_ASSERT_ALWAYS(condition) weft_nixl_no_log()
