from django.db import models


class Order(models.Model):
    currency = models.CharField(max_length=3)
    confirmed = models.BooleanField(default=False)
