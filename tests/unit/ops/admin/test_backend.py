"""The values for `/metrics` that do not depend on the kind of deployment."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, patch

from ops.admin.backend.backend import AdminBackend
from ops.config.process_settings import ProcessSettings
from ops.keeper.job_status import JobStatuses, ReencodingStatus, RepairStatus


def test_reencoded_objects_count_as_repairs_in_every_deployment() -> None:
    """They count as pending repairs too, so otherwise a busy repair would be reported as stalled."""
    clients = MagicMock()
    clients.metadata.quotas.settings.bucket_metrics = 0
    settings = ProcessSettings(role="keeper", cluster_key=b"")
    backend = AdminBackend(settings, clients, AsyncMock(), MagicMock(), MagicMock())
    jobs = JobStatuses(repair=RepairStatus(rebuilt=3), reencoding=ReencodingStatus(done=4))
    with patch.object(backend, "status", AsyncMock(return_value=MagicMock(jobs=jobs))):
        assert asyncio.run(backend.counts()).repairs_done == 7
