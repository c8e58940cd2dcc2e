"""A pytest plugin that fails a run in which a test was skipped: `pytest -p tests.kernels.no_skips`."""

import pytest


def pytest_sessionfinish(session: pytest.Session) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if session.exitstatus == pytest.ExitCode.OK and reporter.stats.get("skipped"):
        reporter.write_line("\nweft: a skipped test counts as a failure here")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
