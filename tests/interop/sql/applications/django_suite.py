"""Settings for Django's own tests."""

DATABASES = {alias: {"ENGINE": "django.db.backends.postgresql", "NAME": alias + "_django"} for alias in ("default", "other")}
SECRET_KEY = "tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
TEST_RUNNER = "django_runner.Runner"
